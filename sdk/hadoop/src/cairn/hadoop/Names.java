package cairn.hadoop;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.CharsetDecoder;
import java.nio.file.Path;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Converts between Hadoop's names, which are text, and the mount's names, which are bytes.
 *
 * <p>Names are UTF-8. Any other byte is written as the noncharacter U+FDD0 and two hexadecimal digits, so that every
 * file has a name of its own that survives serialization. Java would encode a string in the character set of the
 * locale, which is often ASCII in a service, so both directions use the escapes of a URI instead.
 */
final class Names {
    private static final String MARK = "\uFDD0";
    private static final String ESCAPED_MARK = MARK + "EF" + MARK + "B7" + MARK + "90";
    /** Only bytes above ASCII have escapes, so an escape cannot stand for a slash, a dot or a NUL. */
    private static final Pattern ESCAPE = Pattern.compile(MARK + "([89A-F][0-9A-F])");

    private Names() {}

    /** Returns the local path with the bytes of an absolute path. */
    static Path toLocal(String absolute) {
        StringBuilder uri = new StringBuilder("file://");
        int done = 0;
        for (Matcher escape = ESCAPE.matcher(absolute); escape.find(); done = escape.end()) {
            appendEncoded(uri, absolute.substring(done, escape.start()));
            uri.append('%').append(escape.group(1));
        }
        appendEncoded(uri, absolute.substring(done));
        return Path.of(URI.create(uri.toString()));
    }

    /** Returns the last component of a local path. */
    static String of(Path local) {
        String plain = local.getFileName().toString();
        if (plain.chars().allMatch(each -> each < 128)) {
            return plain;
        }
        String[] components = local.toUri().getRawPath().split("/");
        ByteBuffer bytes = decoded(components[components.length - 1]);
        CharsetDecoder decoder = UTF_8.newDecoder();
        CharBuffer text = CharBuffer.allocate(bytes.remaining());
        StringBuilder name = new StringBuilder();
        while (bytes.hasRemaining()) {
            boolean isMalformed = decoder.reset().decode(bytes, text.clear(), true).isError();
            name.append(text.flip().toString().replace(MARK, ESCAPED_MARK));
            if (isMalformed) {
                name.append(MARK).append(String.format("%02X", bytes.get()));
            }
        }
        return name.toString();
    }

    private static void appendEncoded(StringBuilder uri, String text) {
        for (byte each : text.getBytes(UTF_8)) {
            if (each == '/') {
                uri.append('/');
            } else {
                uri.append('%').append(Character.forDigit((each >> 4) & 15, 16));
                uri.append(Character.forDigit(each & 15, 16));
            }
        }
    }

    private static ByteBuffer decoded(String component) {
        ByteBuffer bytes = ByteBuffer.allocate(component.length());
        for (int at = 0; at < component.length(); ) {
            boolean isEscape = component.charAt(at) == '%';
            bytes.put((byte) (isEscape ? Integer.parseInt(component, at + 1, at + 3, 16) : component.charAt(at)));
            at += isEscape ? 3 : 1;
        }
        return bytes.flip();
    }
}
