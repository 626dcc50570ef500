"""TypeScript programs that compile with the previous release's types compile with today's."""

import os
import re
import subprocess

import pytest

from tests.compatibility.agent_process import ROOT

TSC = os.environ.get("OLDEST_TSC")
pytestmark = pytest.mark.skipif(TSC is None, reason="OLDEST_TSC is not set")
INDEX = "client/typescript/dist/tallyring.d.ts"
PREAMBLE = """
import { Client, Refused } from "CLIENT";
import type { Among, Correction, Entry, Outbox, Page, Rank, ReadRequest, ReadResult } from "CLIENT";
declare const game: Client, request: ReadRequest, entry: Entry, fix: Correction, names: string[];
const ann = { board: "xp", member: "ann" }, top = { board: "xp" };
"""
PROGRAMS = {
    "casts": """
const member: string | null | undefined = request.member;
const groupOf: string | null | undefined = request.group_of;
const members: string[] | null | undefined = request.members;
request.members?.map((name) => name.toLowerCase());
const key: string | undefined = fix.key;
const queued: string = entry.member;
(await game.read([ann, top])) as [Rank, Page];
(await game.read([ann, top])) as (Rank | Page)[];
(await game.read([ann, ann])) as Rank<{ points: number }>[];
(await game.read([top, ...names.map((member) => ({ ...top, member }))])) as [Page, ...Rank[]];
(await game.read([request]))[0] as Among;
(await game.read<number>([ann, top])) as [Among];
(await game.read([ann, top])) as ReadResult[] as [Among];
""",
    "numeric-ids": """
const numbered: ReadRequest[] = [{ ...top, member: 7, group_of: 7n }, { ...top, members: [7] }];
request.member = 7;
fix.key = 7;
await game.removeScore("xp", 7, fix);
declare const either: Pick<ReadRequest, "board" | "member">;
(await game.read([either]))[0] as Rank;
// @ts-expect-error: not an ID
await game.removeScore("xp", 7, { key: true });
await game.read(numbered);
const pair: [Rank | Refused, Page | Refused] = await game.read([{ ...top, member: 7 }, top]);
// @ts-expect-error: not an ID
await game.read([{ ...top, member: true }]);
// @ts-expect-error: not an ID
await game.read([{ ...top, members: [{}] }]);
""",
    "shared-outbox": """
declare const store: Outbox;
const shared: Outbox = {
  ...store,
  numbersLike: async (like: Entry) => [like.member.length],
  claimSending: async () => true,
  releaseClaim: async () => {},
};
new Client("http://127.0.0.1:7401", { outbox: shared });
""",
    "members": """
declare const store: Outbox;
const missed: string[] = [];
new Client("http://127.0.0.1:7401", {
  outbox: { ...store, holdsClaim: async () => true },
  onLate: (queued, written) => void missed.push(queued.member, ...written.late),
});
await game.mergeMember(7, { into: "ann", boards: names, dryRun: true });
await game.memberRanks(7, { prefix: "level-", limit: 10, cursor: null, exact: true });
for await (const board of game.boards({ prefix: "level-" })) void board;
""",
    "transport": """
import { Overloaded, Unreachable } from "CLIENT";
import type { Fetch } from "CLIENT";
declare const send: Fetch, error: unknown;
new Client("http://127.0.0.1:7401", { merge: false, fetch: send });
await game.top("xp", { limit: 10, maxAgeMs: 1000 });
const unsent: Unreachable | null = error instanceof Overloaded ? error : null;
const isDefinite: boolean | undefined = unsent?.definite;
const { tiers, unsearched } = await game.mergeMember(7, { into: "ann" });
""",
}
# Whether today's type has every field that a program could read, with a type that it expects.
READABLE = """
type Readable<Now, Then> = 0 extends 1 & (Now | Then) ? true
  : [Now] extends [Then] ? (keyof Then extends keyof Now ? true : false) : false;
"""
# Private members make two builds of `Tally` incomparable, and the others need type arguments.
NOT_COMPARED = {"Tally", "ReadResults", "WithIds"}
# The fields whose removal has an upgrade step in the changelog.
REMOVED = {"Corrected": "skipped"}


def module_of(tree):
    return str(tree / INDEX).replace(".d.ts", ".js")


def old_type(name):
    return f'Omit<Then.{name}, "{REMOVED[name]}">' if name in REMOVED else f"Then.{name}"


def reads_of_exported_types(tree):
    exports = "".join(re.findall(r"(?m)^export .*\n", (tree / INDEX).read_text()))
    names = set(re.findall(r"\w+", " ".join(re.findall(r"\btype (\{.*?\}|\w+)", exports))))
    assert {"Entry", "Rank"} <= names
    names -= NOT_COMPARED
    return "\n".join(
        [
            f'import type * as Then from "{module_of(tree)}";',
            f'import type * as Now from "{module_of(ROOT)}";',
            READABLE,
            *(
                f"const reads{name}: Readable<Now.{name}, {old_type(name)}> = true;"
                for name in sorted(names)
            ),
        ]
    )


def test_programs_compile(trees, tmp_path):
    programs = {"types.mts": reads_of_exported_types(trees["previous"])}
    for topic, program in PROGRAMS.items():
        for name, tree in trees.items():
            source = (PREAMBLE + program).replace("CLIENT", module_of(tree))
            programs[f"{topic}-{name}.mts"] = source
    for name, text in programs.items():
        (tmp_path / name).write_text(text)
    options = "--strict --noEmit --skipLibCheck --pretty --target es2022 --module nodenext"
    command = [TSC, *options.split(), *programs]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout
