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
 * A text of the server, translated if it is a usual one.
 * @param {string} text
 */
export function ofServer(text) {
  return isChinese && Object.hasOwn(CHINESE_OF_SERVER, text) ? CHINESE_OF_SERVER[text] : text;
}
