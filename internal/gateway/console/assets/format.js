// Formats numbers, times and names for people.

// Making a format costs far more than using it.
const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const threeDigits = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });

/** @param {number} x */
export function number(x) {
  return (Math.abs(x) >= 100 ? whole : threeDigits).format(x);
}

/** @param {number} n @param {string} noun */
export function count(n, noun, plural = `${noun}s`) {
  return `${number(n)} ${n === 1 ? noun : plural}`;
}

/** @param {number} fraction */
export function percent(fraction) {
  return `${Math.round(100 * fraction)}%`;
}

/** @param {number} n */
export function bytes(n) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(n, 1)) / 10), units.length - 1);
  return `${number(n / 1024 ** power)} ${units[power]}`;
}

/** Formats a duration in its two largest units. @param {number} seconds */
export function duration(seconds) {
  const s = Math.max(0, Math.round(seconds));
  if (s < 60) return `${s}s`;
  if (s < 3600) return `${Math.floor(s / 60)}m ${s % 60}s`;
  if (s < 86400) return `${Math.floor(s / 3600)}h ${Math.floor(s / 60) % 60}m`;
  return `${Math.floor(s / 86400)}d ${Math.floor(s / 3600) % 24}h`;
}

/** @param {number} n */
const two = (n) => String(n).padStart(2, "0");

/** Formats the local time of day. @param {Date} t */
export function clock(t) {
  return `${two(t.getHours())}:${two(t.getMinutes())}`;
}

/** @param {Date} t */
export function day(t) {
  return `${t.getFullYear()}-${two(t.getMonth() + 1)}-${two(t.getDate())}`;
}

/** @param {string | undefined} stamp */
export function time(stamp) {
  if (!stamp) return "";
  const t = new Date(stamp);
  return `${day(t)} ${clock(t)}:${two(t.getSeconds())}`;
}

/** @param {Amount} a */
export function amount(a) {
  const named = Object.entries(a.resources ?? {}).map(([name, n]) => `${n} ${name}`);
  return [count(a.cpus, "CPU"), ...(a.memory ? [bytes(a.memory)] : []), ...named].join(", ");
}

/** Capitalizes a message of the daemon, unless it begins with a node's name. @param {string} text */
export function sentence(text) {
  return text.replace(/^[a-z](?=[a-z]*([ :]|$))/, (c) => c.toUpperCase());
}

/** Escapes control characters, and those that reorder text and could disguise a name. @param {string} text */
export function visible(text) {
  return text.replace(/[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu, (c) => {
    const known = { "\n": "\\n", "\r": "\\r", "\t": "\\t" }[c];
    return known ?? `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`;
  });
}

/** Matches the escapes of one character, or else of one byte. */
const escapes = /%[cd].%[89ab].|%e.(?:%[89ab].){2}|%f[0-4](?:%[89ab].){3}|%[0-9a-f]{2}/gi;

/**
 * Makes a file name or path readable. These are bytes, so the console keeps them percent-encoded everywhere else.
 * @param {string} encoded
 */
export function fileName(encoded) {
  return visible(encoded.replace(escapes, (sequence) => {
    try {
      return decodeURIComponent(sequence);
    } catch {
      return sequence.replaceAll("%", "\\x");
    }
  }));
}
