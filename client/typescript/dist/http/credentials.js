// Made by `make typescript` from 8e94cb8a2219ab07
const USER_INFO = /^(\s*\w+:\/\/)?([^/?#]*)@/;
/** A password with an unescaped `/`, `?` or `#` makes its URL invalid. */
const MALFORMED_USER_INFO = /^(\s*\w+:\/\/)(.*)@/s;
export function addressOf(given) {
    const url = given.replace(/\/$/, "");
    const match = (isValid(url) ? null : MALFORMED_USER_INFO.exec(url)) ?? USER_INFO.exec(url);
    if (!match)
        return { url };
    const [prefix, scheme = "", userInfo = ""] = match;
    const pair = userInfo.includes(":") ? userInfo : `${userInfo}:`;
    return { url: scheme + url.slice(prefix.length), authorization: `Basic ${btoa(percentDecoded(pair))}` };
}
/** Add a region's credentials to its requests. A token takes precedence. */
export function withCredentials(http, addresses) {
    if (!addresses.some(({ authorization }) => authorization))
        return http;
    return (url, request, abort) => {
        const authorization = addresses.find((address) => url.startsWith(`${address.url}/`))?.authorization;
        if (!authorization)
            return http(url, request, abort);
        return http(url, { ...request, headers: { Authorization: authorization, ...request.headers } }, abort);
    };
}
function isValid(url) {
    try {
        new URL(url);
        return true;
    }
    catch {
        return false;
    }
}
/** Decode to one character per byte, as `btoa` requires. An invalid escape is left unchanged. */
function percentDecoded(text) {
    const bytes = String.fromCharCode(...new TextEncoder().encode(text));
    return bytes.replace(/%([0-9a-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
}
