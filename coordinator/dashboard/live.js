// Reloads the page's sections every two seconds while the tab is visible. The
// dashboard also works without this script.
"use strict";

const intervalMs = 2000;
const statusText = document.getElementById("live");
const pause = document.getElementById("pause");
let paused = false;
let failed = 0;
let shown = statusText ? statusText.textContent : ""; // time of the last refresh

// Reports whether replacing element would lose the user's focus or selection.
function inUse(element) {
  const selection = document.getSelection();
  return element.contains(document.activeElement) && !document.activeElement.matches("body, summary") ||
    selection && !selection.isCollapsed && element.contains(selection.anchorNode);
}

function setStatus(text, stale) {
  statusText.textContent = text;
  statusText.parentElement.classList.toggle("stale", stale);
}

async function refresh() {
  if (paused || document.hidden) {
    return;
  }
  try {
    const response = await fetch(location.href, { cache: "no-store", signal: AbortSignal.timeout(5 * intervalMs) });
    const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!fresh.getElementById("live")) {
      throw new Error(response.statusText);
    }
    let held = false;
    for (const old of document.querySelectorAll("[data-live]")) {
      const next = fresh.getElementById(old.id);
      const help = old.querySelector("details");
      next?.querySelector("details")?.toggleAttribute("open", Boolean(help?.open));
      if (next && old.innerHTML !== next.innerHTML) {
        if (inUse(old)) {
          old.dataset.held ||= shown; // displayed by style.css
          held = true;
          continue;
        }
        const lists = old.querySelectorAll(".scroll");
        const at = Array.from(lists, (list) => [list.scrollLeft, list.scrollTop]);
        if (old.matches("#queues, #leases")) {
          old.style.minHeight = old.offsetHeight + "px"; // keeps the sections below from jumping
        }
        const helpFocused = help?.contains(document.activeElement);
        old.innerHTML = next.innerHTML;
        if (helpFocused) {
          old.querySelector("summary")?.focus({ preventScroll: true });
        }
        old.querySelectorAll(".scroll").forEach((list, i) => {
          [list.scrollLeft, list.scrollTop] = at[i] || [0, 0];
        });
      }
      delete old.dataset.held;
    }
    failed = 0;
    shown = fresh.getElementById("live").textContent;
    setStatus(held ? shown + " (selection not updated)" : shown, false);
  } catch (error) {
    failed++;
    setStatus("update failing for " + Math.round(failed * intervalMs / 1000) + " s: " + error.message, true);
  }
}

async function poll() {
  for (;;) {
    await new Promise((next) => setTimeout(next, intervalMs));
    await refresh();
  }
}

if (statusText && pause) {
  pause.hidden = false;
  pause.addEventListener("click", () => {
    paused = !paused;
    pause.setAttribute("aria-pressed", String(paused));
    pause.textContent = paused ? "Resume" : "Pause";
  });
  poll();
}
