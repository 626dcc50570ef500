"""Builds the manual and serves it on the loopback interface: python -m manual --help."""

from __future__ import annotations

import errno
import shutil
import signal
from contextlib import suppress
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from os import PathLike
from pathlib import Path
from tempfile import TemporaryDirectory

import click
from sphinx.cmd.build import build_main

SETTINGS = Path(__file__).resolve().parent
HOST = "127.0.0.1"
SITE_SUFFIXES = {".css", ".html", ".js", ".json", ".png", ".svg", ".webp"}


class Handler(SimpleHTTPRequestHandler):
    """Serves the site's files, and lists the folders that it links to."""

    def guess_type(self, path: str | PathLike[str]) -> str:
        """Declare source files as text, which a browser shows instead of downloading it."""
        if Path(path).suffix in SITE_SUFFIXES:
            return super().guess_type(path)
        return "text/plain; charset=utf-8"

    def log_message(self, *_arguments: object, **_options: object) -> None:
        """Do not log requests, so that the address stays visible."""


def build(repository: Path, site: Path) -> None:
    """Build into an empty folder. Any warning, such as a broken link, raises ClickException."""
    with TemporaryDirectory() as cache:
        folders = ["--conf-dir", SETTINGS, "--doctree-dir", cache, repository, site]
        if build_main(["--quiet", "--fail-on-warning", *map(str, folders)]) != 0:
            raise click.ClickException("the manual was not built; see the messages above")
    shutil.copyfile(site / "README.html", site / "index.html")


def listen(site: Path, port: int) -> ThreadingHTTPServer:
    """Open the port, or raise ClickException."""
    try:
        return ThreadingHTTPServer((HOST, port), partial(Handler, directory=site))
    except OSError as error:
        reason = "it is already in use" if error.errno == errno.EADDRINUSE else error.strerror
        raise click.ClickException(
            f'cannot listen on port {port}: {reason}. Choose another: make manual ARGS="--port N"'
        ) from error


@click.command()
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=8100,
    show_default=True,
    help="Port to listen on; 0 picks a free one.",
)
def main(port: int) -> None:
    """Build the manual as a site, and serve it to this machine until Ctrl-C."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # delete the site, as after Ctrl-C
    # Listen first, so that a port in use is reported without waiting for the build.
    with (
        suppress(KeyboardInterrupt),
        TemporaryDirectory(prefix="tallyring-manual-") as site,
        listen(Path(site), port) as server,
    ):
        click.echo("Building the manual ...")
        build(SETTINGS.parent, Path(site))
        click.echo(f"The manual is at http://{HOST}:{server.server_port}/ (Ctrl-C stops it)")
        server.serve_forever()


if __name__ == "__main__":
    main()
