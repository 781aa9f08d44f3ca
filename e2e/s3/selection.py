"""Prints those tests in a checkout of ceph/s3-tests that need nothing which a store refuses by design."""

import ast
import re
import sys
from pathlib import Path

FILES = ["s3tests/functional/test_s3.py", "s3tests/functional/test_headers.py"]
MARKERS = re.compile(
    r"mark\.(bucket_logging|encryption|sse_s3|bucket_encryption|bucket_policy|auth_aws2|fails_on_rgw|lifecycle_transition"
    r"|cloud_transition|cloud_restore|storage_class|object_ownership|appendobject|s3website|iam_account|user_policy)\b"
)
# Many features have no marker.
CALLS = re.compile(
    r"_acl\b|ACL=|Grant[A-Z]|AccessControlPolicy|x-amz-acl|_policy\b|public_access_block|ownership_controls"
    r"|requests\.post|get_v2_client|_logging|[Tt]orrent|_encryption|ServerSideEncryption|SSECustomer"
    r"|tenant|svc_client|[Uu]nordered|x-rgw|\busage\b|read-stats"
)


def is_supported(name: str, bodies: dict[str, str], seen: set[str]) -> bool:
    """Follows the functions that this one calls."""
    seen.add(name)
    called = (word for word in re.findall(r"\w+", bodies[name]) if word in bodies and word not in seen)
    return not CALLS.search(bodies[name]) and all(is_supported(word, bodies, seen) for word in called)


for file in FILES:
    module = ast.parse((Path(sys.argv[1]) / file).read_text())
    functions = [node for node in module.body if isinstance(node, ast.FunctionDef)]
    texts = {function.name: "\n".join(map(ast.unparse, function.body)) for function in functions}
    for function in functions:
        is_marked = any(MARKERS.search(ast.unparse(decorator)) for decorator in function.decorator_list)
        if function.name.startswith("test_") and not is_marked and is_supported(function.name, texts, set()):
            print(f"{file}::{function.name}")
