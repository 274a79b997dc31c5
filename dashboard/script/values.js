// This file makes values easier to read: it indents JSON, and names the objects of Kubernetes.

/** A longer value is shown as it is. */
const FORMATTED_BYTES_MAX = 256 << 10;
/** Deeper levels of JSON get no further indentation, which bounds the size of the text. */
const INDENTS_MAX = 20;

/** Kubernetes begins each object that it stores as protobuf with these bytes. */
const KUBERNETES_MARK = utf8("k8s\0");

/**
 * Returns the object or list that a value holds as JSON, or undefined.
 * @param {Uint8Array} value
 * @returns {Record<string, any> | undefined}
 */
function parsedJson(value) {
  const text = value.length <= FORMATTED_BYTES_MAX ? decoded(value) : undefined;
  if (text === undefined || !/^\s*[[{]/.test(text)) return undefined;

  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/**
 * Indents valid JSON. It moves only white space, because parsing and printing would round long numbers.
 * @param {string} json
 */
function indented(json) {
  let depth = 0;
  const lineBreak = () => `\n${"  ".repeat(Math.min(depth, INDENTS_MAX))}`;

  return json.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[[\]{},:]|\s+/g, token => {
    if (token === "{" || token === "[") depth++;
    if (token === "}" || token === "]") depth--;

    if (token === "{" || token === "[" || token === ",") return token + lineBreak();
    if (token === "}" || token === "]") return lineBreak() + token;
    return token === ":" ? ": " : token.trim();
  });
}

/**
 * Returns the text that the key's panel shows for a value.
 * @param {Uint8Array} value
 */
const readable = value => shownValue(parsedJson(value) ? utf8(indented(present(decoded(value)))) : value);

/**
 * Returns the bytes of a protobuf field, or no bytes if the field is not among the leading fields that hold bytes.
 * @param {Uint8Array} message
 * @param {number} wanted
 */
function protobufField(message, wanted) {
  let at = 0;
  while (at < message.length && (message[at] & 0x87) === 2) {
    const number = message[at++] >> 3;
    let length = 0;
    for (let factor = 1, more = true; more && at < message.length; factor *= 128) {
      more = message[at] > 127;
      length += (message[at++] & 127) * factor;
    }

    if (number === wanted) return message.subarray(at, at + length);
    at += length;
  }
  return new Uint8Array();
}

/**
 * Returns the kind and name of a Kubernetes object, such as "Pod default/web (v1)", or "" for any other value.
 * @param {Uint8Array} value
 */
function kubernetesName(value) {
  let parts;
  if (startsWith(value, KUBERNETES_MARK)) {
    const envelope = value.subarray(KUBERNETES_MARK.length);
    const [type, metadata] = [protobufField(envelope, 1), protobufField(protobufField(envelope, 2), 1)];
    parts = [protobufField(type, 1), protobufField(type, 2), protobufField(metadata, 3), protobufField(metadata, 1)];
  } else {
    const { apiVersion, kind, metadata } = parsedJson(value) ?? {};
    const texts = [apiVersion, kind, metadata?.namespace, metadata?.name];
    parts = texts.map(text => utf8(typeof text === "string" ? text : ""));
  }

  const [version, kind, namespace, name] = parts.map(part => shown(part.subarray(0, 256)));
  return version && kind ? `${kind} ${namespace ? `${namespace}/` : ""}${name} (${version})` : "";
}
