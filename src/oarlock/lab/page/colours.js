// The Okabe-Ito palette, which is safe for colour-blind readers. A colour always denotes a term.

const COLOURS = ["#56b4e9", "#e69f00", "#009e73", "#cc79a7", "#f0e442", "#0072b2", "#d55e00"];

/** Return the colour of a term. */
export function colourOf(term) {
  return term ? COLOURS[(term - 1) % COLOURS.length] : "#c9ced2";
}

/** Return black or white, whichever is legible on a term's colour. */
export function inkOn(term) {
  return colourOf(term) === "#0072b2" ? "#ffffff" : "#111417";
}
