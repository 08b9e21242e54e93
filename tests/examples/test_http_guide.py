"""The JavaScript in the guide to the server's HTTP API works as shown."""

import asyncio
import json
import shutil
import subprocess
from pathlib import Path

import pytest
from websockets.asyncio.client import connect

from oarlock.client import Client
from oarlock.server.api import Gateway
from tests.polling import PATIENCE
from tests.server.api.single import SingleMember
from tests.test_docs import ROOT, blocks

pytestmark = [
    pytest.mark.peers,
    pytest.mark.processes,
    pytest.mark.skipif(shutil.which("node") is None, reason="needs Node; CI has it"),
]

LOG_AS_JSON = "console.log = (value) => process.stdout.write(JSON.stringify(value ?? null) + '\\n');\n"


async def test_a_websocket_with_a_token_prints_the_changes_of_a_key(tmp_path: Path) -> None:
    [example] = blocks(ROOT / "docs/guide/server/http.md", "js")
    async with SingleMember(tmp_path) as member, member.client() as client, asyncio.timeout(PATIENCE):
        member.server.http = Gateway(member.server)
        await client.user_add("root", "pw")
        await client.role_add("root")
        await client.user_grant_role("root", "root")
        await client.auth_enable()
        async with connect(f"ws://{member.endpoint}/v3/auth/authenticate", proxy=None) as socket:
            await socket.send(json.dumps({"name": "root", "password": "pw"}))
            token = json.loads(await socket.recv())["token"]
        program = f"{LOG_AS_JSON}const token = {json.dumps(token)};\n"
        program += example.replace("localhost:2379", member.endpoint)
        assert "localhost" not in program
        # Node has the browsers' WebSocket since 20.10, and needs the flag before 22.
        node = await asyncio.create_subprocess_exec(
            "node", "--experimental-websocket", "-e", program, stdout=subprocess.PIPE
        )
        try:
            assert await node.stdout.readline() == b"null\n"  # The watch is created, without events.
            async with Client(member.endpoint, user="root", password="pw", timeout=PATIENCE) as root:
                await root.put("foo", "bar")
            [event] = json.loads(await node.stdout.readline())
            assert (event["kv"]["key"], event["kv"]["value"]) == ("Zm9v", "YmFy")
        finally:
            if node.returncode is None:
                node.kill()
            await node.wait()
