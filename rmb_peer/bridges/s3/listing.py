"""Listings as evidence: only a valid listing shows that a bucket exists and lacks an object."""

from collections.abc import Mapping
from typing import Any


class NoEvidence(Exception):
    """The server's responses do not show what the bucket holds."""


def list_page(s3: Any, arguments: Mapping[str, str | int]) -> Mapping[str, Any]:
    """Request one page of a listing with the botocore client `s3`.

    Raises:
        NoEvidence: the response is something else, such as a proxy's page. botocore reads that as an empty bucket.
    """
    page: Mapping[str, Any] = s3.list_objects_v2(**arguments)
    if page.keys().isdisjoint(("Name", "IsTruncated", "KeyCount", "Contents")):
        raise NoEvidence(f"the response about {arguments['Bucket']} is not a listing: check the endpoint and any proxy")
    return page


def created_ms(bucket: str, s3: Any) -> int:
    """Return the date that ListBuckets gives for `bucket`, or 0. It omits the buckets of other accounts."""
    dates = (one["CreationDate"] for one in s3.list_buckets().get("Buckets", ()) if one["Name"] == bucket)
    return max([0, *(int(date.timestamp() * 1000) for date in dates)])


def confirm_absence(bucket: str, key: str, s3: Any) -> None:
    """Return only if a listing shows that the bucket lacks the object `key`.

    Raises:
        NoEvidence: the object is listed, or the response is no listing.
    """
    if _entry(bucket, key, s3) is not None:
        raise NoEvidence("the object is listed, but was not found: check the server and any proxy")


def listed_size(bucket: str, key: str, s3: Any) -> int:
    """Return the size that a listing gives for an object.

    Raises:
        NoEvidence: the object is not listed, or the response is no listing.
    """
    if (entry := _entry(bucket, key, s3)) is None:
        raise NoEvidence("the object has no Content-Length, and is not listed: check the server and any proxy")
    return int(entry["Size"])


def _entry(bucket: str, key: str, s3: Any) -> Mapping[str, Any] | None:
    arguments: dict[str, str | int] = {"Bucket": bucket, "Prefix": key, "MaxKeys": 1}  # a prefix itself sorts first
    page = list_page(s3, arguments)
    while page.get("IsTruncated") and not page.get("Contents"):
        if page["NextContinuationToken"] == arguments.get("ContinuationToken"):
            raise NoEvidence(f"the listing of {bucket} is cut off")
        arguments["ContinuationToken"] = page["NextContinuationToken"]
        page = list_page(s3, arguments)
    return next((one for one in page.get("Contents", ()) if one["Key"] == key), None)
