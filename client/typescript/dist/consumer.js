// Made by `make typescript` from d8d7546ffeac1654
/** Turns the feed into each member's results, in the format of client/tallyring/consumer.py. */
import { Refused, TallyringError, refusal } from "./errors.js";
const whereOf = (final) => `${final.board}/${final.generation}/${final.window}`;
const HASH_DIGITS = 16;
function resultOf(final, member, row, previous, shift) {
    const version = shift ? `${final.version}+${shift}` : final.version;
    return { final, member, row, previous, key: `${whereOf(final)}/${version}/${member}` };
}
/** Yield the results up to the end of the feed. */
export async function* consume(client, store, name, board) {
    const load = async (key) => JSON.parse((await store.get(`${name}/${key}`)) ?? "null");
    const save = (key, value) => store.set(`${name}/${key}`, JSON.stringify(value));
    const pendingKey = `pending/${board ?? ""}`;
    async function* ofVersion(final) {
        const { version } = final;
        const where = whereOf(final);
        const unseen = { first: version, newest: version, done: -1, pages: 0 };
        const window = (await load(`window/${where}`)) ?? unseen;
        const [hash, at] = [final.hash.slice(0, HASH_DIGITS), Date.parse(final.certified_at)];
        const behind = window.newest - version;
        let shift = window.shift ?? 0;
        // A lagging region also lists a lower version, but one that was certified earlier.
        const isReused = behind === 0 || (behind > 0 && at > (window.at ?? at));
        if (isReused && (window.hash ?? hash) !== hash) {
            shift += behind + 1;
            Object.assign(window, { first: -1, done: -1, shift });
        }
        else if (behind > 0 || version === window.done)
            return;
        Object.assign(window, { newest: version, hash, at });
        if (window.pages && !(await load(`roster/${where}/0`))) {
            await save(`window/${where}`, { ...window, done: version });
            throw new TallyringError(`skipped version ${version} of ${where}: its earlier results were deleted from the` +
                " store, so settle the differences manually; the next run continues");
        }
        await save(`window/${where}`, window);
        async function* results(rows) {
            const lasts = await Promise.all(rows.map(([member]) => load(`member/${where}/${member}`)));
            const unknown = rows.filter(([, row], at) => row && !lasts[at]).map(([member]) => member);
            if (unknown.length) {
                await save(`roster/${where}/${window.pages++}`, unknown);
                await save(`window/${where}`, window);
            }
            for (const [at, [member, row]] of rows.entries()) {
                const [lastVersion, previous] = lasts[at] ?? [-1, null];
                if (lastVersion >= version + shift || !(row || previous))
                    continue;
                await save(pendingKey, [final, member, row, previous, ...(shift ? [shift] : [])]);
                yield resultOf(final, member, row, previous, shift);
                await save(`member/${where}/${member}`, [version + shift, row]);
            }
            await save(pendingKey, false);
        }
        for await (const { entries } of client.finalPages(final)) {
            yield* results(entries.filter((row) => row.member).map((row) => [row.member, row]));
        }
        for (let number = 0; window.first !== version && number < window.pages; number++) {
            const roster = (await load(`roster/${where}/${number}`)) ?? [];
            yield* results(roster.map((member) => [member, null]));
        }
        await save(`window/${where}`, { ...window, done: version });
    }
    const interrupted = await load(pendingKey);
    if (interrupted) {
        const [final, member, row, previous, shift = 0] = interrupted;
        const record = `member/${whereOf(final)}/${member}`;
        const [lastVersion] = (await load(record)) ?? [-1];
        if (lastVersion < final.version + shift) {
            yield resultOf(final, member, row, previous, shift);
            await save(record, [final.version + shift, row]);
        }
        await save(pendingKey, false);
    }
    const query = board === undefined ? {} : { board };
    const cursorKey = `cursor/${board ?? ""}`;
    const missedKey = `missed/${board ?? ""}`;
    const missed = new Set((await load(missedKey)) ?? []);
    let feed = await client.finals((await load(cursorKey)) ?? undefined, query);
    while (feed.finals.length) {
        const skipped = [];
        for (const final of feed.finals) {
            try {
                if (final.current && !final.conflict)
                    yield* ofVersion(final);
            }
            catch (error) {
                if (!(error instanceof Refused && error.code === "final_deleted"))
                    throw error;
                skipped.push(final);
                missed.add(whereOf(final));
            }
        }
        if (skipped.length)
            await save(missedKey, [...missed]);
        for (const final of skipped) {
            const key = `window/${whereOf(final)}`; // a restore must not replay what was settled
            await save(key, { ...(await load(key)), done: final.version });
        }
        await save(cursorKey, feed.next);
        feed = await client.finals(feed.next, query);
    }
    if (!missed.size)
        return;
    await save(missedKey, []);
    const more = missed.size > 1 ? ` and ${missed.size - 1} more` : "";
    const error = refusal({
        code: "final_deleted",
        status: 410,
        detail: `skipped deleted final standings: ${[...missed][0]}${more}`,
        hint: "settle them manually; all other results were yielded",
    });
    throw Object.assign(error, { missed: [...missed] });
}
