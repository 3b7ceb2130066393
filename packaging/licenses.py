"""Prints the licenses of all libraries that the module and the program contain, each text once.

The arguments are the license files of C libraries that are linked in, each in a folder with its library's name.
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

NOTICE = re.compile(r"(UN)?LICEN[CS]E|COPY|NOTICE", re.IGNORECASE)


def output(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def main():
    tree = output("cargo", "tree", "-p", "redislock", "-p", "redislock-cli", "-e", "normal", "--prefix", "none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines() if line}
    host = output("rustc", "--print", "host-tuple").strip()
    known = json.loads(output("cargo", "metadata", "--format-version", "1", "--filter-platform", host))
    libraries = [
        package
        for package in known["packages"]
        if package["source"] and (package["name"], "v" + package["version"]) in linked
    ]
    texts = defaultdict(list)
    for library in libraries:
        print(f"{library['name']} {library['version']}: {library['license']}")
        for file in sorted(Path(library["manifest_path"]).parent.iterdir()):
            if file.is_file() and NOTICE.match(file.name):
                # Many copies of the same text differ in their line breaks only.
                text = file.read_text(errors="replace")
                texts[" ".join(text.split())].append((f"{library['name']} {library['version']}", text))
    for file in map(Path, sys.argv[1:]):
        texts[str(file)].append((file.parent.name, file.read_text()))
    for copies in texts.values():
        print("\n" + "-" * 80 + "\n" + ", ".join(dict.fromkeys(name for name, _ in copies)) + ":\n")
        print(copies[0][1].strip())


if __name__ == "__main__":
    main()
