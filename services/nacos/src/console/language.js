// The language of the console: Chinese or English, whichever comes first among those of the
// browser.

import { CHINESE, CHINESE_OF_SERVER } from "./chinese.js";

const isChinese = navigator.languages.find((tag) => /^(zh|en)\b/.test(tag))?.startsWith("zh") ?? false;

export const LANGUAGE = isChinese ? "zh-CN" : "en";

/**
 * The tag for each text of the console. Its values are not translated.
 * @param {TemplateStringsArray} parts
 * @param {...unknown} values
 */
export function t(parts, ...values) {
  const english = parts.reduce((text, part, at) => `${text}{${at - 1}}${part}`);
  const text = (isChinese && CHINESE[english]) || english;
  return text.replace(/\{(\d)\}/g, (_, at) => String(values[at]));
}

/**
 * The texts of the server that do not tell an operator what to do.
 * @type {[RegExp, (...parts: string[]) => string][]}
 */
const EXPLANATIONS = [
  [/^invalid dataId :/, () => t`A data ID needs letters, digits or _ - . : and may have no other characters.`],
  [/^invalid group :/, () => t`A group needs letters, digits or _ - . : and may have no other characters.`],
  [/^invalid tenant$/, () => t`A namespace needs letters, digits or _ - . : and may have no other characters.`],
  [/^A truncation error .* to length (\d+)/, (most) => t`This name may have at most ${most} characters.`],
  [/^content is blank/, () => t`The content may not be empty.`],
  [/^(it was changed in the meantime$|Cas publish fail)/, () => t`Somebody else has changed this in the meantime, so your change was not made.`],
  [/^(.*) has a running beta$/, (name) => t`${name} has a running beta, so nothing was changed. Open it to see the beta.`],
  [/^(.*) has a later change$/, (name) => t`${name} has changed since you opened this tool, so nothing was deleted. Open it to see the change.`],
  [/^another namespace has this name$/, () => t`Another namespace has this name.`],
];

/**
 * A text of the server, explained or translated if it is a usual one.
 * @param {string} text
 */
export function ofServer(text) {
  for (const [pattern, explain] of EXPLANATIONS) {
    const found = pattern.exec(text);
    if (found) return explain(...found.slice(1));
  }
  return isChinese && Object.hasOwn(CHINESE_OF_SERVER, text) ? CHINESE_OF_SERVER[text] : text;
}
