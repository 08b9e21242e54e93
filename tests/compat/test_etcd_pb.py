"""The generated message modules match their sources and can be loaded next to other etcd clients."""

import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest
from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorProto, FileDescriptorSet

from oarlock.rpc.etcd_pb import auth_pb2, kv_pb2, rpc_pb2

ROOT = Path(__file__).resolve().parents[2]


def test_the_committed_modules_match_the_proto_files(tmp_path: Path) -> None:
    """The test compares descriptors instead of text, because protoc versions format differently."""
    from grpc_tools import protoc

    for module in (kv_pb2, auth_pb2, rpc_pb2):
        committed = FileDescriptorProto()
        module.DESCRIPTOR.CopyToProto(committed)
        out = tmp_path / "descriptors"
        source = ROOT / "src"
        assert protoc.main(["protoc", f"-I{source}", f"--descriptor_set_out={out}", committed.name]) == 0
        fresh = FileDescriptorSet.FromString(out.read_bytes()).file[0]
        for message in (committed, fresh):
            for descriptor in _all_messages(message.message_type):
                for field in descriptor.field:
                    field.ClearField("json_name")  # derived; protoc only writes it into code
        assert fresh == committed, f"{committed.name}: run scripts/generate_protobuf.py"


def _all_messages(messages: Iterable[DescriptorProto]) -> Iterator[DescriptorProto]:
    for message in messages:
        yield message
        yield from _all_messages(message.nested_type)


@pytest.mark.processes
def test_the_script_writes_the_committed_files(tmp_path: Path) -> None:
    run = subprocess.run(
        [sys.executable, ROOT / "scripts" / "generate_protobuf.py", "--into", tmp_path],
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert run.returncode == 0, run.stderr
    for path in map(Path, run.stdout.split()):
        committed = ROOT / "src" / path.relative_to(tmp_path)
        assert path.read_text() == committed.read_text(), committed


@pytest.mark.processes
def test_a_program_can_also_import_another_etcd_client() -> None:
    """The client aetcd registers the same full names in protobuf's process-wide pool."""
    code = (
        "import aetcd.rpc as theirs; from oarlock.rpc.etcd_pb import rpc_pb2 as ours;"
        "data = theirs.PutRequest(key=b'k', value=b'v', lease=7).SerializeToString();"
        "assert ours.PutRequest.FromString(data).lease == 7"
    )
    for order in (code, "from oarlock.rpc.etcd_pb import rpc_pb2;" + code):
        run = subprocess.run([sys.executable, "-c", order], capture_output=True, text=True, timeout=60)
        assert run.returncode == 0, run.stderr
