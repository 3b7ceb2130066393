"""A filter that has outlived its test selects nothing, and cargo does not say so."""

import subprocess

from kit.paths import ROOT


def output_of(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout


def test_each_filter_of_the_makefile_matches_a_test() -> None:
    filters = output_of("make", "--silent", "--eval=filters:; echo $(SLOW)", "filters").split()
    tests = output_of("cargo", "test", "--workspace", "--tests", "--quiet", "--", "--list")

    assert filters
    assert [name for name in filters if name not in tests] == []
