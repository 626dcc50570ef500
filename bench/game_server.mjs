// A Node.js game server, which makes the game's calls through a caller. game_server.py is its twin,
// and defines the input and the output.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { CALLERS } from "./callers.mjs";

function cpuS() {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1e6;
}

/** Yield each call's name and planned time, for Poisson arrivals. */
function* arrivals(command) {
  const rates = Object.entries(command.calls_per_s);
  const totalPerS = rates.reduce((sum, [, perS]) => sum + perS, 0);
  let plannedS = 0;
  while (plannedS < command.seconds) {
    let draw = Math.random() * totalPerS;
    for (const [name, perS] of rates) {
      draw -= perS;
      if (draw < 0) {
        yield [name, plannedS];
        break;
      }
    }
    plannedS -= Math.log(1 - Math.random()) / totalPerS;
  }
}

async function play(command, calls) {
  const timings = [];
  const slow = { add: 0, rank: 0, top: 0 };
  let firstError = "";
  const beganMs = performance.now();
  const beganCpuS = cpuS();
  const elapsedS = () => (performance.now() - beganMs) / 1000;

  async function measure(name, plannedS) {
    let error = "";
    try {
      await calls[name]();
    } catch (failure) {
      error = String(failure);
    }
    const latencyS = elapsedS() - plannedS;
    if (!error && latencyS > command.timeout_s) error = `took ${latencyS.toFixed(1)} s`;
    timings.push([name, plannedS, error ? null : latencyS]);
    if (latencyS > command.limits_s[name]) slow[name] += 1;
    if (error && !firstError) firstError = `${name}: ${error}`;
  }

  const started = [];
  let wokeS = 0;
  for (const [name, plannedS] of arrivals(command)) {
    if (firstError || slow[name] > command.slow_max[name]) break;
    // Start all due calls, then let them run.
    while (wokeS < plannedS) {
      await sleep(Math.max(0, 1000 * (plannedS - elapsedS())));
      wokeS = elapsedS();
    }
    started.push(measure(name, plannedS));
  }
  await Promise.all(started);
  return { calls: timings.length, cpu_s: cpuS() - beganCpuS, timings, first_error: firstError };
}

async function repeat(command, calls) {
  const deadlineMs = performance.now() + 1000 * command.seconds;
  const beganCpuS = cpuS();
  let count = 0;
  do {
    await calls[command.call]();
    count += 1;
  } while (performance.now() < deadlineMs);
  return { calls: count, cpu_s: cpuS() - beganCpuS };
}

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  const calls = CALLERS[command.setup.caller](command.setup);
  for (const name of ["add", "rank", "top"]) await calls[name](); // connect before the measurement
  const report = await { play, repeat }[command.type](command, calls);
  await calls.close();
  console.log(JSON.stringify(report));
}
