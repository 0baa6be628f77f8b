"""Damages the files of a backup."""

import hashlib
import json


def damage(path, how="flip"):
    good = path.read_bytes()
    path.unlink() if how == "delete" else path.write_bytes(good[:-1] + bytes([good[-1] ^ 1]))
    return good


def forge(folder, change):
    """Change the manifest, and give it a valid hash."""
    content = json.loads((folder / "manifest.json").read_bytes())["content"]
    change(content)
    text = json.dumps(content)
    sha256 = hashlib.sha256(text.encode()).hexdigest()
    (folder / "manifest.json").write_text(f'{{"format": 1, "sha256": "{sha256}", "content": {text}}}')
