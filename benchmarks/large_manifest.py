"""The time and memory for the manifest of a large backup: `python benchmarks/large_manifest.py TERABYTES`.

The entries are made up, and their parts do not exist. The pages take about 70 MB per terabyte in a temporary folder.
"""

import itertools
import resource
import sys
import tempfile
import time

from pytikv.backup.folder.archives import Archive
from pytikv.backup.folder.documents import ManifestWriter
from pytikv.backup.folder.folders import Folder
from pytikv.backup.folder.volumes import Volume, volumes_of
from pytikv.backup.format.manifests import MANIFEST, BackupPlan, Origin
from pytikv.backup.format.parts import PART_BYTES, BackupPart
from pytikv.backup.job import Job
from pytikv.backup.plan.tables import PartIndex
from pytikv.backup.spans import Span

REGION_PARTS = (256 << 20) // PART_BYTES
HASH = "5a" * 32


def key(part: int) -> bytes:
    """Return the first key of a part."""
    return b"orders/%013d" % part


def parts_of(volume: Volume) -> list[BackupPart]:
    """Make up the entries of a volume."""
    parts = []
    for region in volume.regions:
        stem, first = f"{volume.prefix}txn-{region:06}", region * REGION_PARTS
        for number, bounds in enumerate(itertools.pairwise(map(key, range(first, first + REGION_PARTS + 1)))):
            name = f"{stem}-{number:06}-{HASH[:16]}.zst"
            parts.append(BackupPart(name, Span("txn", *bounds), PART_BYTES // 3, HASH, 20_000, PART_BYTES, 0))
    return parts


def write(folder: Folder, count: int) -> None:
    """Write the manifest of so many regions."""
    regions = [Span("txn", key(at * REGION_PARTS), key((at + 1) * REGION_PARTS)) for at in range(count)]
    plan = BackupPlan("id", "", "", Origin("", 1, None, 2), 1, [Span("txn", key(0), regions[-1].end)], regions)
    writer = ManifestWriter(folder, plan, None)
    *volumes, last = volumes_of(count)
    for volume in volumes:
        writer.add(parts_of(volume))
    folder.write(MANIFEST, writer.finish(parts_of(last), "")[0])


def show(what: str) -> None:
    """Print the CPU time and the peak memory so far."""
    peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
    print(f"{time.process_time():7.1f} s {peak_mib:5} MiB  {what}", flush=True)


def main(terabytes: float) -> None:
    """Write a manifest, open it as a restore does, and search it."""
    with tempfile.TemporaryDirectory() as top, Folder(top) as folder:
        write(folder, int(terabytes * 1e12 / (REGION_PARTS * PART_BYTES)) + 1)
        sizes = folder.files()
        show(f"wrote {len(sizes):,} files with {sum(sizes.values()):,} bytes, {sizes[MANIFEST]:,} in {MANIFEST}")
        parts = Archive(folder, None, Job(1, None, None)).parts
        show(f"read and checked {len(parts):,} entries")
        at = len(parts) // 3
        [(found, _)] = PartIndex(parts).parts_in(Span("txn", key(at), key(at + 1)))
        show(f"found {found.file}")


if __name__ == "__main__":
    main(float(sys.argv[1]))
