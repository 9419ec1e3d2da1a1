"""Paths, available programs, and builds of the drivers.

Builds and downloads go to `.cache` here and to the user's caches of each language. Nothing is
installed on the system.
"""

import hashlib
import os
import shutil
import subprocess

from harness.processes import tail

HERE = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
ROOT = os.path.dirname(os.path.dirname(HERE))
CACHE = os.path.join(HERE, ".cache")
# The first build of a driver compiles its dependencies.
BUILD_SECONDS = 1800


class NotBuilt(Exception):
    """A build failed. The message contains the end of its output."""


def missing(*programs):
    """Returns the first of these programs that is not installed, or None."""
    return next((program for program in programs if shutil.which(program) is None), None)


def build(argv, directory, env=None):
    """Runs a build."""
    try:
        done = subprocess.run(
            argv,
            cwd=directory,
            env={**os.environ, **(env or {})},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=BUILD_SECONDS,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NotBuilt(str(error)) from None
    if done.returncode != 0:
        text = (done.stdout + done.stderr).decode(errors="replace")
        errors = "\n".join(line for line in text.splitlines() if "error" in line.lower())
        raise NotBuilt(f"{' '.join(argv)}: {tail(errors or text, 2)}")


def build_c(source: str, output: str, *flags: str) -> None:
    """Compiles a C file into the cache. The output is replaced atomically, because another run may be using it."""
    os.makedirs(CACHE, exist_ok=True)
    built = f"{output}.{os.getpid()}"
    build(["cc", "-std=gnu23", "-O2", "-Wall", "-Wextra", "-Werror", *flags, source, "-o", built], HERE)
    os.replace(built, output)


def own_target():
    """The directory of the project's own release builds."""
    return os.path.join(os.path.abspath(os.environ.get("CARGO_TARGET_DIR", os.path.join(ROOT, "target"))), "release")


def own_example(name):
    """The path of an example of the project."""
    return os.path.join(own_target(), "examples", name)


def build_own():
    """Builds the project's own programs. Called every time, so that the figures are those of the current sources."""
    build(["cargo", "build", "--release", "--example", "load", "--example", "counter"], ROOT)


def rust_driver(name):
    """The path of a driver in Rust."""
    return os.path.join(CACHE, "target", "release", name)


def build_rust(name, package):
    """Builds a driver in Rust."""
    build(
        ["cargo", "build", "--release", "--locked", "--package", package],
        os.path.join(HERE, "rust"),
        {"CARGO_TARGET_DIR": os.path.join(CACHE, "target")},
    )
    _stamp("rust", name)


def go_driver(name):
    """The path of a driver in Go."""
    return os.path.join(CACHE, "bin", name)


def build_go(name):
    """Builds a driver in Go."""
    build(["go", "build", "-o", go_driver(name), "."], os.path.join(HERE, "go", name))
    _stamp("go", name)


def java_path(name):
    """The class path of a driver in Java."""
    target = os.path.join(HERE, "java", name, "target")
    return f"{target}/*:{target}/lib/*"


def build_java(name):
    """Builds a driver in Java, and the module it shares with the others. A clean build, because old libraries would remain."""
    build(["mvn", "-q", "-B", "clean", "package", "-pl", name, "-am"], os.path.join(HERE, "java"))
    _stamp("java", name)


def is_built(language, name):
    """Whether the driver was built from the current sources."""
    try:
        with open(_stamp_file(language, name), encoding="utf-8") as file:
            return file.read() == _fingerprint(language, name)
    except FileNotFoundError:
        return False


def _stamp(language, name):
    os.makedirs(os.path.join(CACHE, "built"), exist_ok=True)
    with open(_stamp_file(language, name), "w", encoding="utf-8") as file:
        file.write(_fingerprint(language, name))


def _stamp_file(language, name):
    return os.path.join(CACHE, "built", f"{language}-{name}")


def _fingerprint(language, name):
    """A hash of the driver's sources and manifests, including shared ones."""
    top = os.path.join(HERE, language)
    files = [entry.path for entry in os.scandir(top) if entry.is_file()]
    for part in (name, "load"):
        for directory, inside, names in os.walk(os.path.join(top, part)):
            inside[:] = [each for each in inside if each != "target"]
            files += [os.path.join(directory, each) for each in names]
    hasher = hashlib.sha256()
    for path in sorted(files):
        with open(path, "rb") as file:
            content = file.read()
        hasher.update(f"{os.path.relpath(path, top)} {len(content)}\n".encode() + content)
    return hasher.hexdigest()
