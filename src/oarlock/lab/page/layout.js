// The choices of layout that the style sheet cannot make alone, because they change what is drawn.

// As in the style sheet.
const PHONE = matchMedia("(max-width: 760px)");
const LAPTOP = matchMedia("(min-width: 1100px)");
const LOG_HEIGHT = 53;

// The heights of the window up to which the picture of a lesson or an exercise is larger when it is flat.
const FLAT_HEIGHT_MAX = { twoColumns: 800, threeColumns: 700 };
const AROUND_LOGS = 340; // the height that the header, a caption, the timeline and the logs' own key take

/** Return whether the ring is flat, whether the logs are compact, and whether the variables are below the logs. */
export function layoutOf(parts, members, { inLesson, exercising, aboutVariables }) {
  const columns = LAPTOP.matches && !exercising;
  const short = innerHeight <= (parts.has("actions") ? FLAT_HEIGHT_MAX.threeColumns : FLAT_HEIGHT_MAX.twoColumns);
  return {
    flat: PHONE.matches ? parts.has("logs") : LAPTOP.matches && (inLesson || exercising) && short,
    compact: !columns || members * LOG_HEIGHT > innerHeight - AROUND_LOGS,
    variablesBelowLogs: columns || aboutVariables,
  };
}
