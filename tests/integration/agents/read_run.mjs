// Reads a run from the address in the first argument with AG-UI's own client, which checks the order of the events.
// It prints the messages that the client has built, and the outcomes that it has seen.
import { createRequire } from "node:module";

const { HttpAgent } = createRequire(`${process.cwd()}/`)("@ag-ui/client");
const agent = new HttpAgent({ url: process.argv[2] });
const outcomes = [];
await agent.runAgent({}, { onRunFinishedEvent: ({ event }) => void outcomes.push(event.outcome?.type ?? "success") });
console.log(JSON.stringify({ messages: agent.messages, outcomes }));
