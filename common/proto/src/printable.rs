//! Escapes untrusted text for display in a terminal or a log, so that the text cannot control the terminal or forge
//! lines.

use std::fmt::{self, Display, Formatter, Write};
use std::path::Path;

/// Displays text on one line, with line breaks, control characters and bidirectional formatting characters escaped.
#[derive(Clone, Copy, Debug)]
pub struct Printable<'a>(pub &'a str);

impl Display for Printable<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| match c {
            _ if needs_escape(c) => write!(f, "{}", c.escape_default()),
            _ => f.write_char(c),
        })
    }
}

/// Works like [`Printable`], but keeps line breaks. All output for a terminal passes through this type. Text from
/// another machine must be escaped with [`Printable`] first, because its line breaks could otherwise be used to forge
/// lines of output.
#[derive(Clone, Copy, Debug)]
pub struct PrintableLines<T>(pub T);

impl<T: Display> Display for PrintableLines<T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for (number, line) in self.0.to_string().split('\n').enumerate() {
            write!(f, "{}{}", if number == 0 { "" } else { "\n" }, Printable(line))?;
        }
        Ok(())
    }
}

/// Displays encoded JSON without changing its value. Characters that a terminal would interpret are escaped, even if
/// JSON allows them in a string.
#[derive(Clone, Copy, Debug)]
pub struct PrintableJson<'a>(pub &'a str);

impl Display for PrintableJson<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| match c {
            // The JSON encoder has already escaped all characters below U+0020, except for the white space between
            // values.
            _ if c > ' ' && needs_escape(c) => write!(f, "\\u{:04x}", u32::from(c)),
            _ => f.write_char(c),
        })
    }
}

/// Shows a path as one word of a shell command that the user may copy and run.
#[derive(Clone, Copy, Debug)]
pub struct ShellPath<'a>(pub &'a Path);

impl Display for ShellPath<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let bytes = self.0.as_os_str().as_encoded_bytes();
        if bytes.starts_with(b"-") {
            // Without this prefix, the command would mistake a path that starts with `-` for an option.
            f.write_str("./")?;
        }
        let printable = self.0.to_str().filter(|text| !text.contains(needs_escape));
        match printable.and_then(|text| shlex::try_quote(text).ok()) {
            Some(quoted) => f.write_str(&quoted),
            // Only this form of quoting can escape bytes that a terminal would interpret or replace.
            None => write!(f, "$'{}'", bytes.escape_ascii()),
        }
    }
}

/// Converts a path to text. Each byte that is not valid UTF-8 becomes `\xNN`, so that such names can be told apart.
pub fn escape_invalid(path: &[u8]) -> String {
    path.utf8_chunks()
        .flat_map(|chunk| [chunk.valid().to_owned(), chunk.invalid().escape_ascii().to_string()])
        .collect()
}

/// Returns true for control characters, line separators, direction marks, and the byte order mark.
fn needs_escape(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_reads_a_printed_path_as_it_was() {
        assert_eq!(ShellPath(Path::new("/etc/cairn/a-admin.toml")).to_string(), "/etc/cairn/a-admin.toml");
        assert_eq!(ShellPath(Path::new("-a")).to_string(), "./-a");
        let single = (1..=u8::MAX).map(|byte| vec![b'/', byte, b'1']);
        let mixed = ["", "~", "/a b/it's \"$HOME\" `x` \\ !", "/Größe", "/a'\n\\b\u{202e}"].map(Vec::from);
        let paths: Vec<Vec<u8>> = single.chain(mixed).collect();
        let words = paths.iter().map(|path| format!(" {}", ShellPath(Path::new(OsStr::from_bytes(path)))));
        let script = format!("printf '%s\\0'{}", words.collect::<String>());
        assert!(!script.chars().any(char::is_control));
        let printed = Command::new("bash").args(["-c", &script]).output().expect("this test needs bash").stdout;
        assert_eq!(printed, [paths.join(&0), vec![0]].concat());
    }

    #[test]
    fn only_what_is_no_text_is_spelled_out() {
        let plain = "/mnt/Größe 文件 \"a\\b\" 🙂";
        assert_eq!(Printable(plain).to_string(), plain);
        let forged = "/mnt\nsession 9\t\u{1b}[31mred\u{9b}0m\r\u{202e}txt.exe\u{2028}";
        let shown = Printable(forged).to_string();
        assert_eq!(shown, "/mnt\\nsession 9\\t\\u{1b}[31mred\\u{9b}0m\\r\\u{202e}txt.exe\\u{2028}");
    }

    #[test]
    fn output_keeps_its_line_breaks_and_json_keeps_its_value() {
        let text = "a\u{1b}[2J\r\nb\u{7f}\u{9b}\u{202e}é\n";
        assert_eq!(PrintableLines(text).to_string(), "a\\u{1b}[2J\\r\nb\\u{7f}\\u{9b}\\u{202e}é\n");
        let json = PrintableJson(&serde_json::to_string_pretty(&[text]).unwrap()).to_string();
        assert_eq!(serde_json::from_str::<[String; 1]>(&json).unwrap(), [text]);
        assert_eq!(PrintableLines(&json).to_string(), json);
    }
}
