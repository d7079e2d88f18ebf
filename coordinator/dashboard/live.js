// Updates the page every two seconds while the tab is visible, and says when the
// page is out of date. The dashboard also works without this script.
"use strict";

const intervalMs = 2000;
const timeoutMs = 10000;
const staleAfterMs = 5000; // must agree with render.go
const maxRequestGapMs = staleAfterMs / 2; // from one request to the next, unless it takes longer
const ageCheckMs = 250;

const statusText = document.getElementById("live");
const pause = document.getElementById("pause");
const health = document.getElementById("health");
const banner = document.getElementById("banner");
const outdated = document.getElementById("outdated");
const outdatedAge = document.getElementById("outdated-age");

let paused = false;
let trouble = ""; // says so if the last update failed or was slow

// The page's data. asOf is its time, as the server has written it. Its age counts from the
// request, because a proxy can hold a response back after the server has built it. The first
// request was sent when the monotonic clock was 0.
let lastUpdate = {
  asOf: statusText.textContent,
  requested: { wall: Date.now() - performance.now(), monotonic: 0 },
};

function now() {
  return { wall: Date.now(), monotonic: performance.now() };
}

// Returns the time since a result of now. It needs both clocks: the wall clock can be
// set back, and the monotonic clock can stop while the computer sleeps.
function msSince(then) {
  return Math.max(Date.now() - then.wall, performance.now() - then.monotonic);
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
  const age = msSince(lastUpdate.requested);
  const stale = age > staleAfterMs;
  health.hidden = stale;
  banner.hidden = stale;
  outdated.hidden = !stale;
  if (stale) {
    const cause = paused ? "Updates are paused." : trouble;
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

// Stops an update from shrinking the lists of queues and locks, or the sections below them would
// jump whenever a row comes and goes. The height of open help is not kept, because it would remain
// as a blank area once the user closes the help.
function keepHeight(section) {
  if (section.matches("#queues, #leases") && !section.querySelector("details[open]")) {
    section.style.minHeight = section.offsetHeight + "px";
  }
}

// Undoes keepHeight. The same rows need another height in a window of another size.
function forgetHeights() {
  for (const section of document.querySelectorAll("[data-live]")) {
    section.style.minHeight = "";
  }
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
    keepHeight(old);
    const restoreFocus = saveFocus(old);
    old.innerHTML = next.innerHTML;
    restoreFocus();
    old.querySelectorAll(".scroll").forEach((list, i) => {
      [list.scrollLeft, list.scrollTop] = at[i] || [0, 0];
    });
  }
  delete old.dataset.held;
}

async function refresh(requested) {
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
    updateLines(banner, fresh.getElementById("banner"));
    for (const old of document.querySelectorAll("[data-live]")) {
      updateSection(old, fresh.getElementById(old.id));
    }
    const held = document.querySelector("[data-held]");
    statusText.textContent = held ? asOf + " (selection not updated)" : asOf;
    lastUpdate = { asOf, requested };
    const tookMs = msSince(requested);
    trouble = tookMs > intervalMs ? `The last update took ${formatAge(tookMs)}.` : "";
  } catch (error) {
    trouble = "The last update failed: " + error.message;
  }
  showAge();
}

// A slow response shortens the pause that follows it. During an outage, the server takes two
// seconds to build some pages. With a whole pause between two such requests, the data would get six
// seconds old, and the warning about its age would keep hiding the lines that report the outage.
async function poll() {
  let requested = lastUpdate.requested;
  for (;;) {
    const pauseMs = Math.min(intervalMs, maxRequestGapMs - msSince(requested));
    await new Promise((next) => setTimeout(next, pauseMs));
    requested = now();
    await refresh(requested);
  }
}

pause.hidden = false;
pause.addEventListener("click", () => {
  paused = !paused;
  pause.setAttribute("aria-pressed", String(paused));
  pause.textContent = paused ? "Resume" : "Pause";
});
document.addEventListener("visibilitychange", showAge); // a hidden tab's timers are delayed
window.addEventListener("resize", forgetHeights);
setInterval(showAge, ageCheckMs);
showAge();
poll();
