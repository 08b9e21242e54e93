"""Every program in the tutorials and guides is assigned to a test file that runs it.

If you add a program to a page, run its text in a test, and then add that test's file here.
"""

import re

from tests.test_docs import ROOT

NO_PROGRAMS = {"", "console", "ini", "json", "mermaid", "sh", "text", "toml", "yaml"}
FENCE = re.compile(r"^ *```(\w*).*?^ *```", re.MULTILINE | re.DOTALL)

DOCS = "test_docs.py"
GUIDES = "test_guides.py"
KILL_ALL = "../benchmarks/kill_all.py"  # test_guides.py runs its trials.
LIBRARY = "examples/test_library_guides.py"
OPERATIONS = "test_operations_guides.py"
REMOTE = "library/remote/test_guides.py"
TUTORIAL = "examples/test_tutorial.py"
OTHER_LIBRARY = "examples/test_other_libraries.py"

RUN_BY = {
    "README.md": [TUTORIAL, DOCS, DOCS],
    "docs/choose.md": [DOCS],
    "docs/application.md": ["examples/test_application.py"] * 4,
    "docs/replicate.md": [TUTORIAL],
    "docs/start.md": ["ready/tutorial.py"] * 2,
    "docs/guide/backup.md": ["examples/test_application.py"],
    "docs/guide/check-a-history.md": [DOCS],
    "docs/guide/health.md": [OPERATIONS],
    "docs/guide/metrics.md": [OPERATIONS, "library/test_tracing.py"],
    "docs/guide/production.md": ["examples/test_application.py"],
    "docs/guide/recover.md": ["library/member/test_recovering.py"],
    "docs/guide/library/batteries.md": [DOCS] * 2,
    "docs/guide/library/celery.md": [OPERATIONS] * 2,
    "docs/guide/library/consumers.md": ["library/named/test_consumers.py"] * 2,
    "docs/guide/library/deploy-objects.md": [LIBRARY] * 4,
    "docs/guide/library/django-tasks.md": ["django/test_guide.py"] * 4,
    "docs/guide/library/django.md": [REMOTE] * 4,
    "docs/guide/library/embed.md": [LIBRARY] * 4,
    "docs/guide/library/flask-sqlalchemy.md": ["flask/test_guide.py"] * 6,
    "docs/guide/library/from-kazoo.md": [OTHER_LIBRARY, REMOTE],
    "docs/guide/library/from-pysyncobj.md": [OTHER_LIBRARY, KILL_ALL] * 3 + [LIBRARY] * 2,
    "docs/guide/library/jobs.md": ["library/named/test_jobs.py"] * 3,
    "docs/guide/library/large-states.md": [LIBRARY],
    "docs/guide/library/leader.md": [LIBRARY] * 3,
    "docs/guide/library/membership.md": [LIBRARY] * 6,
    "docs/guide/library/read-and-watch.md": [LIBRARY] * 5,
    "docs/guide/library/recipes.md": [REMOTE] * 6,
    "docs/guide/library/remote.md": [REMOTE, REMOTE, LIBRARY],
    "docs/guide/library/secure.md": [LIBRARY] * 2,
    "docs/guide/library/sqlalchemy.md": ["sqlalchemy/test_guide.py"] * 7,
    "docs/guide/library/sqlite-files.md": [
        "sqlite/plain/test_guide.py",
        *["sqlite/plain/test_behavior.py"] * 2,
    ],
    "docs/guide/library/sqlite.md": ["sqlite/test_guide.py"] * 5,
    "docs/guide/library/structures.md": [REMOTE] * 3,
    "docs/guide/library/sync.md": [DOCS],
    "docs/guide/library/test-your-state-machine.md": [DOCS, LIBRARY, LIBRARY, LIBRARY, DOCS],
    "docs/guide/library/timers.md": ["library/member/test_timers.py"] * 3,
    "docs/guide/library/transactions.md": [REMOTE] * 3,
    "docs/guide/library/web.md": ["examples/test_orders.py"] * 6,
    "docs/guide/library/work-queue.md": [REMOTE] * 3,
    "docs/guide/server/from-etcd3.md": [OTHER_LIBRARY, GUIDES],
    "docs/guide/server/http.md": ["examples/test_http_guide.py"],
    "docs/guide/server/leases-and-locks.md": [OPERATIONS, DOCS],
    "docs/guide/server/python-client.md": [OPERATIONS] * 5 + [DOCS, OPERATIONS],
    "docs/guide/server/tls.md": [DOCS],
}
"""For each page, the file in tests/ that runs each of its programs, in the order of the page."""


def test_every_program_of_a_guide_is_assigned_to_a_test() -> None:
    found = {}
    for page in [ROOT / "README.md", *ROOT.glob("docs/*.md"), *ROOT.glob("docs/guide/**/*.md")]:
        if count := sum(language not in NO_PROGRAMS for language in FENCE.findall(page.read_text())):
            found[page.relative_to(ROOT).as_posix()] = count
    assert found == {page: len(files) for page, files in RUN_BY.items()}


def test_each_of_those_tests_names_its_page() -> None:
    for page, files in RUN_BY.items():
        path_or_stem = re.compile(rf'["/]{(ROOT / page).stem}(\.md)?"')
        for file in set(files):
            assert path_or_stem.search((ROOT / "tests" / file).read_text()), f"{file} does not read {page}"
