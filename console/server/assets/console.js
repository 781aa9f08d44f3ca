// Keeps a page current, and shows its times in the reader's zone. The server renders everything else.

/** The server answers within about five seconds, also if nothing has changed. */
const ANSWER_WITHIN_MS = 8000;
const RETRY_AFTER_MS = 1000;
const PAUSE_MS = 100;

const timeOfDay = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });
const dateAndTime = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
const complete = new Intl.DateTimeFormat(undefined, { dateStyle: "full", timeStyle: "long" });

let confirmedAt = new Date();
/** How far the server's clock is ahead of this one. */
let clockOffsetMs = 0;
let version = "";
let pending = new AbortController();
let title = document.title;

/** @param {Date} time */
function localTime(time) {
  return (time.toDateString() === new Date().toDateString() ? timeOfDay : dateAndTime).format(time);
}

/** @param {number} milliseconds */
function age(milliseconds) {
  const seconds = Math.max(0, Math.round(milliseconds / 1000));
  if (seconds < 120) return `${seconds} s ago`;
  return seconds < 7200 ? `${Math.floor(seconds / 60)} min ago` : `${Math.floor(seconds / 3600)} h ago`;
}

/** @param {ParentNode} root */
function localizeTimes(root) {
  for (const element of root.querySelectorAll("time")) {
    const time = new Date(element.dateTime);
    element.textContent = localTime(time);
    element.title = complete.format(time);
  }
}

function showAges() {
  const confirmed = document.getElementById("confirmed");
  if (confirmed && document.body.classList.contains("offline")) {
    confirmed.textContent = `at ${localTime(confirmedAt)}, ${age(Date.now() - confirmedAt.getTime())}`;
  }
  for (const element of document.querySelectorAll("time + .age")) {
    const time = Date.parse(element.previousElementSibling?.getAttribute("datetime") ?? "");
    element.textContent = `, ${age(Date.now() + clockOffsetMs - time)}`;
  }
}

/** @param {boolean} isOffline */
function setOffline(isOffline) {
  document.body.classList.toggle("offline", isOffline);
  document.title = isOffline ? "No connection · Holdfast" : title;
  showAges();
}

/**
 * Whether one node can become the other. A link never becomes another link, so that the focus is not on something else
 * than the reader has chosen.
 * @param {Node} node
 * @param {Node} next
 */
function isSame(node, next) {
  if (!(node instanceof Element && next instanceof Element)) return node.nodeName === next.nodeName;
  return (
    node.nodeName === next.nodeName &&
    ["id", "href"].every((name) => node.getAttribute(name) === next.getAttribute(name))
  );
}

/**
 * Makes a node equal to another one. What has not changed stays, with its focus, its selection and what was typed.
 * @param {Node} node
 * @param {Node} next
 */
function update(node, next) {
  if (node.isEqualNode(next)) return;
  if (!(node instanceof Element && next instanceof Element)) {
    node.nodeValue = next.nodeValue;
    return;
  }
  for (const name of node.getAttributeNames()) if (!next.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of next.attributes) if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  const [present, children] = [[...node.childNodes], [...next.childNodes]];
  // An element with an identifier that is gone must not shift those behind it.
  const isGone = (/** @type {Node} */ old) =>
    old instanceof Element && old.id && !children.some((it) => isSame(old, it));
  for (const old of present.filter(isGone)) old.remove();
  let cursor = node.firstChild;
  for (const child of children) {
    if (cursor && isSame(cursor, child)) {
      update(cursor, child);
      cursor = cursor.nextSibling;
    } else {
      node.insertBefore(child, cursor);
    }
  }
  while (cursor) {
    const following = cursor.nextSibling;
    cursor.remove();
    cursor = following;
  }
}

/** Waits for the next version of the page, and shows it. */
async function refresh() {
  const signal = AbortSignal.any([pending.signal, AbortSignal.timeout(ANSWER_WITHIN_MS)]);
  // With the cache, a reload would wait for the end of this request to the same address.
  const response = await fetch(location.href, { cache: "no-store", headers: { "Holdfast-Seen": version }, signal });
  if (response.status === 401) return location.reload();
  if (response.status !== 204) {
    const next = new DOMParser().parseFromString(await response.text(), "text/html");
    const [page, nextPage] = [document, next].map((root) => root.getElementById("page"));
    if (!page || !nextPage) throw new Error("a proxy has answered in place of the console");
    if (!nextPage.hasAttribute("data-live")) return location.assign(location.href);
    localizeTimes(nextPage);
    update(page, nextPage);
    [version, title] = [response.headers.get("Holdfast-Version") ?? "", next.title];
  }
  confirmedAt = new Date();
  clockOffsetMs = Date.parse(response.headers.get("Date") ?? "") - Date.now() || 0;
  setOffline(false);
}

/** @param {number} milliseconds */
function sleep(milliseconds) {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}

/** A browser has only six connections to a server, so a tab that nobody sees asks for nothing. */
async function follow() {
  for (;;) {
    if (document.hidden) {
      document.title = "Holdfast";
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
      version = "";
    }
    if (Date.now() - confirmedAt.getTime() > ANSWER_WITHIN_MS) document.body.classList.add("waking");
    pending = new AbortController();
    try {
      await refresh();
    } catch {
      if (pending.signal.aborted) continue;
      version = "";
      setOffline(true);
    }
    document.body.classList.remove("waking");
    await sleep(version ? PAUSE_MS : RETRY_AFTER_MS);
  }
}

/** The address follows the search form, and the page follows the address. */
function searchWhileTyping() {
  document.addEventListener("input", ({ target }) => {
    const form = target instanceof Element ? target.closest("#search") : null;
    if (!(form instanceof HTMLFormElement)) return;
    const values = [...new FormData(form)].flatMap(([name, value]) => (value ? [[name, String(value)]] : []));
    history.replaceState(null, "", values.length ? `?${new URLSearchParams(values)}` : location.pathname);
    pending.abort();
  });
  document.addEventListener("keydown", (event) => {
    const search = document.querySelector("#search input");
    if (event.key !== "/" || !(search instanceof HTMLInputElement) || event.target === search) return;
    event.preventDefault();
    search.focus();
  });
}

/** Takes a secret or a token out of the address, and so out of the history and of links that are copied. */
function takeCredential() {
  const address = new URL(location.href);
  const token = new URLSearchParams(address.hash.slice(1)).get("token");
  if (!token && !address.searchParams.has("secret")) return;
  address.searchParams.delete("secret");
  address.hash = "";
  history.replaceState(null, "", address);
  const field = document.querySelector("#login #token");
  if (token && field instanceof HTMLInputElement) {
    field.value = token;
    field.form?.submit();
  }
}

takeCredential();
localizeTimes(document);
if (document.querySelector("[data-live]")) {
  showAges();
  setInterval(showAges, 1000);
  searchWhileTyping();
  follow();
}
