// This keeps the page current. It fetches the page again and replaces only what has changed,
// so the scroll position and the text in a field stay as they are.

// The record of a run is up to two seconds behind, so a shorter interval would gain little.
const interval = 2_000;

// The server answers within 10 s even if Consul does not.
const timeout = 15_000;

const stale = document.getElementById("stale");

// patch makes a node of the page equal to its fresh version.
function patch(node, fresh) {
  if (node.isEqualNode(fresh)) {
    return;
  }

  const differsInside = node.cloneNode().isEqualNode(fresh.cloneNode());
  if (differsInside && node.childNodes.length === fresh.childNodes.length) {
    Array.from(fresh.childNodes).forEach((child, i) => patch(node.childNodes[i], child));
  } else {
    node.replaceWith(fresh);
  }
}

// showStale leaves the page in place, and says why it is out of date.
function showStale(reason) {
  stale.textContent = reason + ", so this page is out of date.";
  stale.hidden = false;
}

async function refresh() {
  const response = await fetch(location.href, {signal: AbortSignal.timeout(timeout)});
  const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
  const main = fresh.querySelector("main");
  if (!main) {
    throw new Error("got no page, but the status " + response.status);
  }

  // An outage should not make readers lose their place.
  if (response.status === 503 && !document.querySelector(".error")) {
    showStale("Consul is unavailable");
    return;
  }

  patch(document.querySelector("main"), main);
  document.title = fresh.title;
  stale.hidden = true;
}

while (true) {
  await new Promise((resolve) => setTimeout(resolve, interval));
  if (!document.hidden) {
    await refresh().catch(() => showStale("The dashboard does not answer"));
  }
}
