"""A pytest plugin that runs test/alternator of ScyllaDB's tag scylla-6.2.3 against another server.

It leaves out the tests of ScyllaDB itself and of refused features. Without it, the suite also connects to the ports 9042, 9180
and 10000 of the server's host. The run fails if a test fails for which REASONS has no entry.
"""

import contextlib
import os
import sys
import time
import types
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

OF_SCYLLA = {"cql_rbac", "metrics", "scylla", "system_tables", "tracing"}
REFUSED = {"streams", "backup", "cors"}
EXCLUDING_FIXTURES = {"scylla_only", "rest_api", "dynamodbstreams"}
EMPTY_FIXTURES = {"optional_rest_api", "has_tablets", "waits_for_expiration", "check_pre_consistent_cluster_management"}
INDEX_LAG_SECONDS_MAX = 10
REASONS = {
    "test_17119a": "The test queries a global index with a key condition on an attribute that is not its key.",
    "test_batch_write_item_large_broken_connection": "The test needs a response in chunks; ours have a length and a checksum.",
}

# The suite imports this plugin from ScyllaDB's own test runner.
for module_name in ["test.pylib", "test.pylib.report_plugin"]:
    sys.modules[module_name] = types.ModuleType(module_name)
vars(sys.modules["test.pylib.report_plugin"])["ReportPlugin"] = type("ReportPlugin", (), {})


def pytest_sessionstart(session: pytest.Session) -> None:
    if not (session.config.getoption("url") or "").startswith("http://127."):
        raise pytest.UsageError("--url must begin with http://127.")
    key = os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]
    vars(sys.modules["test.alternator.conftest"])["get_valid_alternator_role"] = lambda url: key
    functions = vars(sys.modules["test.alternator.util"])
    original = functions["client_no_transform"]

    @contextlib.contextmanager
    def restoring(client: object) -> Iterator[object]:
        """The original leaves the shared client broken if a test fails in it."""
        manager = original(client)
        try:
            yield manager.__enter__()
        finally:
            manager.__exit__(None, None, None)

    functions["client_no_transform"] = restoring


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    return collection_path.stem.removeprefix("test_") in OF_SCYLLA | REFUSED or None


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    items[:] = [item for item in items if EXCLUDING_FIXTURES.isdisjoint(item.fixturenames) and "veryslow" not in item.keywords]
    for item in items:
        # The suite marks what ScyllaDB fails. Our own marks replace those.
        item.own_markers[:] = [marker for marker in item.own_markers if marker.name != "xfail"]
        if item.name in REASONS:
            item.add_marker(pytest.mark.xfail(reason=REASONS[item.name], strict=True))


def pytest_collection_finish() -> None:
    """A global index lags. The suite waits for a missing item, but would fail at once on an outdated one."""
    if module := sys.modules.get("test.alternator.test_gsi"):
        for name in ["assert_index_query", "assert_index_scan"]:
            setattr(module, name, allowing_lag(getattr(module, name)))


def allowing_lag(assertion: Callable[..., None]) -> Callable[..., None]:
    def repeat(*arguments: object, **options: object) -> None:
        deadline = time.monotonic() + INDEX_LAG_SECONDS_MAX
        while time.monotonic() < deadline:
            with contextlib.suppress(pytest.fail.Exception):
                return assertion(*arguments, **options)
            time.sleep(0.1)
        assertion(*arguments, **options)

    return repeat


def pytest_fixture_setup(fixturedef: pytest.FixtureDef[object]) -> None:
    """It runs before pytest's own hook, since this plugin is registered later."""
    if fixturedef.argname in EMPTY_FIXTURES:
        fixturedef.func = lambda **_: None
