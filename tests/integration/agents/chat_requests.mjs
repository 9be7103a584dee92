// Chats with the address in the first argument through AG-UI's own client, with one request for each further argument:
// "say" adds a message, "again" and "cut" reconnect, and "resolved" or "cancelled" answers the pending interrupts.
// It prints the outcomes, the text that was streamed, and the messages that the client has built.
import { createRequire } from "node:module";

const { HttpAgent } = createRequire(`${process.cwd()}/`)("@ag-ui/client");
const agent = new HttpAgent({ url: process.argv[2] });
const outcomes = [];
let streamed = "";
for (const [number, action] of process.argv.slice(3).entries()) {
  if (action === "say") agent.addMessage({ id: `question ${number}`, role: "user", content: "Pay." });
  if (action === "cut") { // as if the connection had broken in the middle of the last message
    const last = agent.messages.at(-1);
    agent.setMessages([...agent.messages.slice(0, -1), { ...last, content: last.content.slice(0, 11) }]);
  }
  const resume = agent.pendingInterrupts.map(({ id }) => ({ interruptId: id, status: action }));
  await agent.runAgent(["resolved", "cancelled"].includes(action) ? { resume } : {}, {
    onRunFinishedEvent: ({ outcome }) => void outcomes.push(outcome),
    onTextMessageContentEvent: ({ event }) => void (streamed += action === "cut" ? "" : event.delta),
  });
}
console.log(JSON.stringify({ outcomes, streamed, messages: agent.messages }));
