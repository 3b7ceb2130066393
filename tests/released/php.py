"""Starts the release's runner of the PHP tests, and makes it write a report on each test to the folder REPORTS."""

import os
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

REPORTS = Path(os.environ["REPORTS"])
SUITE = ElementTree.Element("testsuite")

runner: Any = import_module("run")
output_of = runner.output_of
passes = runner.passes


def output_with_report(*command: object, **variables: object) -> Any:
    if runner.HERE / "phpunit.php" in command:
        php, script, folder = command
        command = (php, script, "--log-junit", REPORTS / f"{variables['LIBRARY']}.xml", folder)

    return output_of(*command, **variables)


def passes_with_report(test: Callable[..., None], *arguments: object) -> Any:
    if test is runner.phpunit:
        # If PHPUnit does not get to its end, the report stays empty.
        _, library, _ = arguments
        (REPORTS / f"{library}.xml").touch()
        return passes(test, *arguments)

    has_passed = passes(test, *arguments)
    case = ElementTree.SubElement(SUITE, "testcase", classname=test.__module__, name=runner.name_of(test, *arguments))
    if not has_passed:
        ElementTree.SubElement(case, "failure")

    return has_passed


runner.output_of = output_with_report
runner.passes = passes_with_report
runner.main()
ElementTree.ElementTree(SUITE).write(REPORTS / "run.xml")
