"""The test program of each client. Those that need a build are copied to the directory of the run first."""

import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

SOURCES = Path(__file__).parent
BUILD_SECONDS_MAX = 900


@dataclass(frozen=True)
class Program:
    # Takes a path that does not exist yet, and returns the command.
    build: Callable[[Path], list[str]]
    tools: tuple[str, ...] = ()
    tls: str = "mutual"


def python_program(file_name: str) -> Callable[[Path], list[str]]:
    return lambda _: [sys.executable, "-B", "-u", str(SOURCES / "python" / file_name)]


def build_for_node(directory: Path) -> list[str]:
    shutil.copytree(SOURCES / "node", directory)
    quiet_flags = "--no-audit --no-fund --no-update-notifier --loglevel=error"
    run_in(directory, f"npm ci --engine-strict --prefer-offline --ignore-scripts {quiet_flags}")
    return ["node", str(directory / "use-etcd3.ts")]


def build_for_java(directory: Path) -> list[str]:
    shutil.copytree(SOURCES / "java", directory)
    run_in(directory, "mvn --batch-mode --quiet enforcer:enforce dependency:copy-dependencies")
    run_in(directory, "javac --release 25 -Xlint:all -Werror --class-path target/dependency/* UseJetcd.java")
    return ["java", "--class-path", f"{directory}:{directory}/target/dependency/*", "UseJetcd"]


def run_in(directory: Path, command: str) -> None:
    subprocess.run(command.split(), cwd=directory, check=True, timeout=BUILD_SECONDS_MAX)


PROGRAMS = {
    # It has no TLS.
    "aetcd": Program(python_program("use_aetcd.py"), tls="none"),
    "etcd3gw": Program(python_program("use_etcd3gw.py")),
    "etcd3": Program(build_for_node, tools=("node", "npm")),
    "jetcd": Program(build_for_java, tools=("java", "javac", "mvn")),
}
