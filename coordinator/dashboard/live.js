// Updates the page every two seconds while the tab is visible, and says when the
// page is out of date. The dashboard also works without this script.
"use strict";

const intervalMs = 2000;
const timeoutMs = 10000;
const staleAfterMs = 5000; // must agree with render.go
const ageCheckMs = 250;

const statusText = document.getElementById("live");
const pause = document.getElementById("pause");
const health = document.getElementById("health");
const outage = document.getElementById("outage");
const outdated = document.getElementById("outdated");
const outdatedAge = document.getElementById("outdated-age");

let paused = false;
let failure = ""; // why the last update failed, if it did
let lastUpdate = stamp(statusText.textContent);

// Records an update. asOf is the time of its data, as the server has written it.
function stamp(asOf) {
  return { asOf, wall: Date.now(), monotonic: performance.now() };
}

// Returns the time since the last update. It needs both clocks: the wall clock can be
// set back, and the monotonic clock can stop while the computer sleeps.
function ageMs() {
  return Math.max(Date.now() - lastUpdate.wall, performance.now() - lastUpdate.monotonic);
}

function formatAge(ms) {
  const seconds = Math.floor(ms / 1000);
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (hours > 0) {
    return `${hours} h ${minutes % 60} min`;
  }
  return minutes > 0 ? `${minutes} min ${seconds % 60} s` : `${seconds} s`;
}

// Replaces the health lines with the time and age of the data if that is old. This
// runs on its own timer, because a request to a frozen process neither succeeds nor fails.
function showAge() {
  const age = ageMs();
  const stale = age > staleAfterMs;
  health.hidden = stale;
  outage.hidden = stale;
  outdated.hidden = !stale;
  if (stale) {
    const cause = paused ? "Updates are paused." : failure;
    outdatedAge.textContent = `Its data is ${formatAge(age)} old, ${lastUpdate.asOf}. ${cause}`;
  }
}

// Updates the lines of current, even if the user has selected them. An unchanged line is
// neither replaced nor moved, because a screen reader announces every inserted alert.
function updateLines(current, next) {
  const lines = Array.from(next.children);
  for (const old of Array.from(current.children)) {
    if (!lines.some((line) => line.isEqualNode(old))) {
      old.remove();
    }
  }
  lines.forEach((line, i) => {
    const old = current.children[i] ?? null;
    if (!line.isEqualNode(old)) {
      current.insertBefore(line, old);
    }
  });
  while (current.children.length > lines.length) {
    current.lastElementChild.remove();
  }
}

// Reports whether replacing element would lose the user's selection.
function isSelected(element) {
  const selection = document.getSelection();
  return selection && !selection.isCollapsed && element.contains(selection.anchorNode);
}

// Returns a function that gives the focus back after the contents of section have been
// replaced. It goes to the link with the same address, or to the same kind of element. If
// there is none, it goes to the section, so that Tab does not start again from the top.
function saveFocus(section) {
  const focused = document.activeElement;
  if (focused === section || !section.contains(focused)) {
    return () => {};
  }
  const findAlike = () => Array.from(section.getElementsByTagName(focused.tagName))
    .filter((other) => other.className === focused.className && other.href === focused.href);
  const position = findAlike().indexOf(focused);
  return () => {
    const alike = findAlike();
    let target = alike[position] ?? alike.at(-1);
    if (!target) {
      section.tabIndex = -1;
      target = section;
    }
    target.focus({ preventScroll: true });
  };
}

// Replaces the contents of a section. If the user has selected text in it, it is marked
// with the time of its data instead.
function updateSection(old, next) {
  const help = old.querySelector("details");
  next?.querySelector("details")?.toggleAttribute("open", Boolean(help?.open));
  if (next && old.innerHTML !== next.innerHTML) {
    if (isSelected(old)) {
      old.dataset.held ||= lastUpdate.asOf; // displayed by style.css
      return;
    }
    const lists = old.querySelectorAll(".scroll");
    const at = Array.from(lists, (list) => [list.scrollLeft, list.scrollTop]);
    if (old.matches("#queues, #leases")) {
      old.style.minHeight = old.offsetHeight + "px"; // keeps the sections below from jumping
    }
    const restoreFocus = saveFocus(old);
    old.innerHTML = next.innerHTML;
    restoreFocus();
    old.querySelectorAll(".scroll").forEach((list, i) => {
      [list.scrollLeft, list.scrollTop] = at[i] || [0, 0];
    });
  }
  delete old.dataset.held;
}

async function refresh() {
  if (paused || document.hidden) {
    return;
  }
  try {
    const response = await fetch(location.href, { cache: "no-store", signal: AbortSignal.timeout(timeoutMs) });
    const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
    const asOf = fresh.getElementById("live")?.textContent;
    if (!asOf) {
      throw new Error("HTTP status " + response.status);
    }
    // A link that is replaced between the press and the release of a button gets no click.
    // The update is dropped as a whole, so the page's age keeps growing while a press lasts.
    if (document.querySelector("[data-live] a:active")) {
      return;
    }
    updateLines(health, fresh.getElementById("health"));
    updateLines(outage, fresh.getElementById("outage"));
    for (const old of document.querySelectorAll("[data-live]")) {
      updateSection(old, fresh.getElementById(old.id));
    }
    const held = document.querySelector("[data-held]");
    statusText.textContent = held ? asOf + " (selection not updated)" : asOf;
    lastUpdate = stamp(asOf);
    failure = "";
  } catch (error) {
    failure = "The last update failed: " + error.message;
  }
  showAge();
}

async function poll() {
  for (;;) {
    await new Promise((next) => setTimeout(next, intervalMs));
    await refresh();
  }
}

pause.hidden = false;
pause.addEventListener("click", () => {
  paused = !paused;
  pause.setAttribute("aria-pressed", String(paused));
  pause.textContent = paused ? "Resume" : "Pause";
});
document.addEventListener("visibilitychange", showAge); // a hidden tab's timers are delayed
setInterval(showAge, ageCheckMs);
poll();
