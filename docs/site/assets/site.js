// Accessibility fixes for elements that the theme creates in the browser.

// A level of the table of contents is not a landmark, and its label need not be unique.
for (const level of document.querySelectorAll(".md-nav--secondary nav")) {
  level.removeAttribute("aria-label");
  level.setAttribute("role", "none");
}

const observer = new MutationObserver(fix);

function fix() {
  // Keyboard users can only scroll what they can focus.
  for (const table of document.querySelectorAll(".md-typeset__scrollwrap:not([tabindex])")) table.tabIndex = 0;
  // A copy button is not a navigation landmark.
  for (const bar of document.querySelectorAll(".md-code__nav:not([role])")) bar.setAttribute("role", "none");
  // The search dialog has a shadow root, in which its results scroll.
  for (const { shadowRoot } of document.body.children) {
    if (!shadowRoot) continue;
    observer.observe(shadowRoot, { childList: true, subtree: true, attributeFilter: ["aria-labelledby"] });
    shadowRoot.querySelector("[role=listbox]")?.closest("[tabindex='-1']")?.setAttribute("tabindex", "0");
    // The name of a result has to contain its visible text, and the theme's label is only a part of that.
    for (const result of shadowRoot.querySelectorAll("[role=option]")) result.removeAttribute("aria-labelledby");
  }
}

observer.observe(document.body, { childList: true, subtree: true });
fix();
