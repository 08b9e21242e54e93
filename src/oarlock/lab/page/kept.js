// What the exercises keep in this browser: the learner's code, and which of the functions have passed.

export const CODE = "oarlock-lab-exercises";
export const PASSED = "oarlock-lab-passed";

/** Return the text that is kept under a key, or null. */
export function kept(key) {
  try {
    return localStorage.getItem(key);
  } catch {
    return null; // the browser's settings forbid storage
  }
}

/** Keep a text. Return false if the browser refuses. */
export function keep(key, text) {
  try {
    localStorage.setItem(key, text);
    return true;
  } catch {
    return false;
  }
}
