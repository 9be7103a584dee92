// Signs in, and sends the forms that docs_page.py has written. What users type or handlers return only ever goes into
// textContent. The header is kept in this variable alone, so a reload forgets it.
let credentials = [];

const REPLY_SHOWN = 100_000; // characters, since a stream may never end
// Unlike the server, the browser knows the gateway's address behind any proxy.
const root = location.origin + location.pathname.replace(/\/docs\/?$/, "");
const main = document.querySelector("main");
const notice = document.querySelector("#notice");
const calls = new Set();

// Within single quotes, a POSIX shell gives no character a meaning, except the next single quote.
const quoted = (text) => `'${text.replaceAll("'", "'\\''")}'`;

function curlLine({ url, headers, body }, streams) {
  const words = streams ? ["curl", "-N"] : ["curl"];
  words.push(quoted(url));
  for (const [name, value] of headers) words.push("-H", quoted(`${name}: ${value}`));
  return [...words, "--data-raw", quoted(body)].join(" ");
}

// Return what is wrong with a field, or "".
function complaint({ value, dataset }) {
  if (dataset.place === "key" && [".", ".."].includes(value)) return "A browser cannot put this key into an address.";
  if (dataset.place === "header" && /[^ -~]/.test(value)) return "A header takes only ASCII.";
  try {
    if ("json" in dataset && value) JSON.parse(value);
    return "";
  } catch {
    return dataset.advice ?? "Write this as JSON, with text in double quotes.";
  }
}

function requestOf(section) {
  const fields = (place) => [...section.querySelectorAll(`[data-place=${place}]`)];
  const given = (place) => fields(place).filter((field) => field.value || "always" in field.dataset);
  // JSON is sent as it was typed, because parsing would round large numbers. A line break in it is only a space.
  const json = (field) => ("json" in field.dataset ? field.value.replace(/[\n\t]/g, " ") : JSON.stringify(field.value));
  const key = encodeURIComponent(fields("key")[0].value) || "KEY";
  return {
    url: root + section.dataset.path.split("{key}").join(key),
    headers: [
      ...credentials,
      ["Content-Type", "application/json"],
      ...given("header").map((field) => [field.name, field.value]),
    ],
    body: `{${given("body").map((field) => `${JSON.stringify(field.name)}: ${json(field)}`).join(", ")}}`,
  };
}

async function send(section) {
  const [status, reply, stop, button] = [".status", ".reply", ".stop", "button"].map((one) => section.querySelector(one));
  const { url, headers, body } = requestOf(section);
  const call = new AbortController();
  calls.add(call);
  stop.onclick = () => call.abort();
  stop.hidden = false;
  button.disabled = true;
  status.textContent = "Waiting…";
  reply.textContent = "";
  status.scrollIntoView({ block: "nearest" });
  let heading = "";
  try {
    const response = await fetch(url, { method: "POST", headers, body, signal: call.signal });
    heading = status.textContent = `${response.status} ${response.statusText}`;
    const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
    for (let piece; reader && !(piece = await reader.read()).done; ) {
      const isFirst = !reply.textContent;
      const text = reply.textContent + piece.value;
      if (text.length > REPLY_SHOWN) status.textContent = `${heading} (only the end is shown)`;
      reply.textContent = text.slice(-REPLY_SHOWN);
      if ("streams" in section.dataset) reply.scrollTop = reply.scrollHeight;
      if (isFirst) reply.scrollIntoView({ block: "nearest" }); // only once, so that the reader can leave a stream
    }
  } catch {
    const cause = call.signal.aborted ? "Stopped waiting" : "The connection failed";
    status.textContent = heading ? `${heading}. ${cause}.` : `${cause}. The handler may still have run.`;
  } finally {
    calls.delete(call);
    stop.hidden = true;
    button.disabled = false;
  }
}

// The reply to the call before must not pass for the reply to this one.
function showNotSent(section, field) {
  section.querySelector(".status").textContent = `Not sent. ${field.validationMessage}`;
  section.querySelector(".reply").textContent = "";
}

async function download(event) {
  event.preventDefault(); // a link cannot send the header
  const response = await fetch(`${root}/openapi.json`, { headers: credentials }).catch(() => null);
  if (!response?.ok) return (notice.textContent = "openapi.json could not be loaded.");
  const href = URL.createObjectURL(await response.blob());
  Object.assign(document.createElement("a"), { href, download: "openapi.json" }).click();
}

// This never reads a property of a form, because an argument of the same name would hide it.
function activate() {
  for (const section of main.querySelectorAll("section[data-path]")) {
    section.oninput = () => {
      for (const field of section.querySelectorAll("[data-place]")) field.setCustomValidity(complaint(field));
      section.querySelector(".curl").textContent = curlLine(requestOf(section), "streams" in section.dataset);
    };
    section.onsubmit = (event) => {
      event.preventDefault();
      send(section);
    };
    section.addEventListener("invalid", (event) => showNotSent(section, event.target), { capture: true });
    section.oninput();
  }
  main.querySelector("#openapi")?.addEventListener("click", download);
}

async function signIn(event) {
  event.preventDefault();
  const header = ["#header-name", "#header-value"].map((id) => document.querySelector(id).value.trim());
  let content = [];
  try {
    const response = await fetch(`${root}/docs`, { headers: [header] });
    if (response.ok) {
      content = new DOMParser().parseFromString(await response.text(), "text/html").querySelector("main").childNodes;
      notice.textContent = `Each request now has this ${header[0]} header. The curl lines show its value.`;
    } else {
      const problem = await response.json().catch(() => null); // a proxy's refusal need not be JSON
      notice.textContent = `Refused with status ${response.status}. ${problem?.detail ?? ""}`;
    }
  } catch (error) {
    notice.textContent = `The header could not be sent: ${error.message}`;
    return;
  }
  calls.forEach((call) => call.abort());
  credentials = [header];
  main.replaceChildren(...content);
  activate();
}

// A reply may arrive between the two clicks of a double click, and the second must not make another call.
main.onclick = (event) => !(event.detail > 1 && event.target.matches("button"));
document.querySelector("#sign-in")?.addEventListener("submit", signIn);
activate();
