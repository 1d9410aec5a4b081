"""Opens the store that a path or an s3:// URL names."""

from pathlib import Path

from kvstore.datatools.archive.store import DirectoryStore, Store

Location = Path | str
"""A local path, or an s3:// URL."""


def open_store(location: Location) -> Store:
    """Returns the store for a directory. Raises ConfigurationError if boto3 is missing."""
    if isinstance(location, Path):
        return DirectoryStore(location)
    from kvstore.datatools.archive.s3 import S3Store  # noqa: PLC0415 - optional, and slow to import

    return S3Store(location)


def split_url(url: str) -> tuple[str, str]:
    """Returns the URL of an object's directory, and its name: empty if `url` names no object."""
    folder, _slash, name = url.rpartition("/")
    return (url, "") if folder == "s3:/" else (folder, name)
