//! Alerts of TLS in the words of Go's `crypto/tls`: operators search their logs for these.

/// Returns Go's message for an alert number of RFC 8446, section 6.
pub fn alert_text(number: u8) -> String {
    let text = match number {
        0 => "close notify",
        10 => "unexpected message",
        20 => "bad record MAC",
        21 => "decryption failed",
        22 => "record overflow",
        30 => "decompression failure",
        40 => "handshake failure",
        42 => "bad certificate",
        43 => "unsupported certificate",
        44 => "revoked certificate",
        45 => "expired certificate",
        46 => "unknown certificate",
        47 => "illegal parameter",
        48 => "unknown certificate authority",
        49 => "access denied",
        50 => "error decoding message",
        51 => "error decrypting message",
        60 => "export restriction",
        70 => "protocol version not supported",
        71 => "insufficient security level",
        80 => "internal error",
        86 => "inappropriate fallback",
        90 => "user canceled",
        100 => "no renegotiation",
        109 => "missing extension",
        110 => "unsupported extension",
        111 => "certificate unobtainable",
        112 => "unrecognized name",
        113 => "bad certificate status response",
        114 => "bad certificate hash value",
        115 => "unknown PSK identity",
        116 => "certificate required",
        120 => "no application protocol",
        121 => "encrypted client hello required",
        _ => return format!("remote error: tls: alert({number})"),
    };
    format!("remote error: tls: {text}")
}

#[cfg(test)]
mod tests {
    use super::alert_text;

    #[test]
    fn alerts_are_gos() {
        assert_eq!(alert_text(48), "remote error: tls: unknown certificate authority");
        assert_eq!(alert_text(5), "remote error: tls: alert(5)");
    }
}
