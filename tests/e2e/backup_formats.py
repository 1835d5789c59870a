"""Writes the archive of a backup format. An archive never changes afterwards, and `test_backup.py` restores them all.

SLIPRING_BINARY=BINARY python tests/e2e/backup_formats.py FORMAT
"""

import json
import pathlib
import sys
import tempfile

from backups import backup, running
from formats import ARCHIVES, DISK_KEY, compress
from purging import client, create
from test_backup import edit_pages, fill_with_all_types


def write(folder):
    """The full backup has the first edits in pages, and the log of the increment has the others as splices."""
    (folder / "key").write_text(DISK_KEY)
    target = (folder / "target", "--key-file", folder / "key")
    with running(1) as cluster:
        [node] = cluster.nodes
        buckets = [client(node), *create([node], "strong", "--preset", "strong")]
        for bucket in buckets:
            fill_with_all_types(bucket, bucket is buckets[-1])
        for step in range(2):
            for bucket in buckets:
                edit_pages(bucket, step)
            backup("create", *target, node=node)


def pack(format_number):
    archive = ARCHIVES / "backups" / f"{format_number}.tar.xz"
    assert not archive.exists(), "the archive of a format never changes"
    with tempfile.TemporaryDirectory() as folder:
        write(pathlib.Path(folder))
        for manifest in pathlib.Path(folder).glob("target/manifests/*"):
            assert json.loads(manifest.read_text().splitlines()[0])["format"] == format_number
        compress(folder, ["key", "target"], archive)


if __name__ == "__main__":
    pack(int(sys.argv[1]))
