//! Formats the examples at the end of a command's help text.

/// Formats a section of examples, each of which is a description and a command line.
pub fn section(heading: &str, examples: &[(&str, &str)]) -> String {
    let examples: Vec<_> = examples.iter().map(|(description, line)| format!("  # {description}\n  {line}")).collect();
    // The heading is bold and underlined, like clap's own headings. clap removes the style if the output is not a
    // terminal.
    format!("\x1b[1m\x1b[4m{heading}:\x1b[0m\n{}", examples.join("\n\n"))
}

/// Formats the section "Examples".
pub fn examples(examples: &[(&str, &str)]) -> String {
    section("Examples", examples)
}
