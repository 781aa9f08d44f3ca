"""Prints the results of ceph/s3-tests by feature, from the JUnit file of pytest. It fails if a failure has no known reason."""

import re
import sys
from collections import Counter
from xml.etree import ElementTree

# The first pattern that fits the name of a test counts.
REASONS = {
    "kms": "SSE-KMS is not supported.",
    "logging": "Bucket logging is not supported.",
    "acl_grant_(email|nonexist|userid)|header_acl|acl_revoke|^object_acl_(read|write|full)|put_obj_grant|not_owned_object": (
        "ACLs have no grants to single users."
    ),
    "owner_preferred|object_writer|canned_bucketowner|put_obj_copy_source": "A writer does not become the owner of its object.",
    "policy_with_principal|policy_principal|different_tenant|tenanted": "There are no accounts or tenants of IAM.",
    "_usage$|head_extended|unordered|torrent|transition_set": "Extensions of Ceph, torrents and transitions are not supported.",
    "bucket_recreate_.*acl|owner_enforced|copy_part_enc.*-sse-c-": (
        "The store accepts a repeated creation, `private` without ACLs, a completion without the key of SSE-C."
    ),
    "resend_first|expiration_.*tags2|request_obj_tag": (
        "The store refuses a part that is listed twice, a filter with two prefixes, and tags without the right to set them."
    ),
    "(get|delete)_bucket_encryption_s3": "In an encrypted store, every bucket reports its encryption.",
    "incorrect_algo|deny_algo|read_unreadable": "A refusal has another status.",
    "^bucket_policy_multipart$": "The store refuses a policy whose actions apply to none of its resources.",
    "end_with_IfExists": "The test expects an `Allow` to restrict the owner.",
    "cors_origin_response": "`Access-Control-Request-Method` counts only in a preflight.",
    "unicode_metadata": "Metadata comes back in UTF-8, as it was sent.",
    "list_buckets_paginated": "With several workers of pytest, the test sees the buckets of the others.",
}
UNKNOWN = "unknown"


def main(path: str) -> int:
    outcomes = Counter[str]()
    reasons = Counter[str]()
    for case in ElementTree.parse(path).iter("testcase"):
        name = case.attrib["name"].removeprefix("test_")
        kinds = {child.tag for child in case}
        if kinds.isdisjoint({"failure", "error"}):
            outcomes["skipped" if "skipped" in kinds else "passed"] += 1
            continue
        outcomes["failed"] += 1
        reason = next((reason for pattern, reason in REASONS.items() if re.search(pattern, name)), UNKNOWN)
        reasons[reason] += 1
        if reason == UNKNOWN:
            print(f"test_{name} has failed for an unknown reason")
    print(f"{outcomes.total()} tests: {outcomes['passed']} pass, {outcomes['skipped']} are skipped, {outcomes['failed']} fail")
    for reason, count in reasons.most_common():
        print(f"| {count} | {reason} |")
    return int(reasons[UNKNOWN] > 0 or outcomes["passed"] == 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
