// One round of the overload benchmark with the TypeScript client. overload_client.py is its twin,
// and defines the argument and the output.
import { writeSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, TallyringError } from "../client/typescript/dist/tallyring.js";

const plan = JSON.parse(process.argv[2]);
const game = new Client(plan.url);
let callCount = 0;
let originMs = 0;

const add = (board) => game.add(board, `p${callCount++ % plan.members}`, 1);
const nowS = () => (performance.now() - originMs) / 1000;

async function measure(plannedS) {
  const beganS = nowS();
  let error = "";
  try {
    await add(plan.board);
  } catch (failure) {
    if (!(failure instanceof TallyringError)) throw failure;
    error = failure.code || failure.constructor.name;
  }
  writeSync(1, JSON.stringify([plannedS, beganS, nowS(), error]) + "\n");
}

async function closedLoop(call, seconds) {
  const deadlineS = nowS() + seconds;
  async function repeat() {
    do await call();
    while (nowS() < deadlineS);
  }
  await Promise.all(Array.from({ length: plan.concurrency }, repeat));
}

/** Start the planned calls. They keep the process running until they end. */
async function openLoop() {
  let wokeS = 0;
  for (let index = 0; index < plan.arrivals; index++) {
    const plannedS = (index * plan.seconds) / plan.arrivals;
    // Start all due calls, then let them run.
    while (wokeS < plannedS) {
      await sleep(Math.max(0, 1000 * (plannedS - nowS())));
      wokeS = nowS();
    }
    void measure(plannedS);
  }
}

await closedLoop(() => add(plan.warm_up_board), plan.warm_up_s);
originMs = performance.now();
if (plan.arrivals) await openLoop();
else await closedLoop(() => measure(nowS()), plan.seconds);
