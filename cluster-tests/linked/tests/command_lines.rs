//! The help texts of the six programs, and the reference page that is generated from those of `cairnctl`.

use std::collections::BTreeMap;
use std::fs;

use clap::{Arg, Command, CommandFactory};

use cairn_cluster_tests::harness::{repository, write_to_repository};

/// The largest number of options that a help text may list under one heading.
const MAX_OPTIONS_PER_HEADING: usize = 6;
/// The reference describes these options once, as `cairnctl status` has them.
const COMMON_OPTIONS: [&str; 3] = ["json", "config", "data"];

/// Maps the list item of each option that the reference has described to the words that refer to its section.
type Described = BTreeMap<String, String>;

fn programs() -> [Command; 6] {
    [
        cairn_control::command(),
        cairn_mount::arguments::Arguments::command(),
        cairn_s3::arguments::Arguments::command(),
        cairn_csi::arguments::Arguments::command(),
        cairn_meta::arguments::Arguments::command(),
        cairn_chunk::arguments::Arguments::command(),
    ]
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// Returns the program and all its visible subcommands, each with the words that invoke it.
fn all_commands(program: &Command) -> Vec<(String, Command)> {
    fn visit(path: String, command: &Command, found: &mut Vec<(String, Command)>) {
        found.push((path.clone(), command.clone()));
        subcommands(command).for_each(|next| visit(format!("{path} {}", next.get_name()), next, found));
    }
    let (mut program, mut found) = (program.clone(), Vec::new());
    program.build();
    visit(program.get_name().to_owned(), &program, &mut found);
    found
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_hide_set() && !matches!(arg.get_id().as_str(), "help" | "version"))
}

/// Returns the lines of a command's examples, including their comments.
fn example_lines(command: &Command) -> Vec<String> {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    text.lines().skip(1).map(|line| line.trim().to_owned()).collect()
}

/// Parses a command line, and returns the words of the command that it invokes.
fn parse(program: &Command, line: &str) -> Result<String, String> {
    let mut path = line.split(' ').next().expect("a word").to_owned();
    let matches = match program.clone().try_get_matches_from(line.split(' ')) {
        Err(error) if error.kind() == clap::error::ErrorKind::DisplayHelp => return Ok(path),
        result => result.map_err(|error| error.to_string())?,
    };
    let mut matches = &matches;
    while let Some((name, next)) = matches.subcommand() {
        (path, matches) = (format!("{path} {name}"), next);
    }
    Ok(path)
}

#[test]
fn every_command_has_an_example_that_parses() {
    for program in programs() {
        for (path, command) in all_commands(&program) {
            let is_program = path == program.get_name();
            let mut examples = example_lines(&command);
            examples.retain(|line| !line.is_empty() && !line.starts_with('#'));
            assert!(!examples.is_empty() || (command.has_subcommands() && !is_program), "{path} has no example");
            for line in examples {
                let invoked = parse(&program, &line).unwrap_or_else(|error| panic!("`{line}`: {error}"));
                assert!(invoked == path || (is_program && invoked.starts_with(&path)), "`{line}` is not for {path}");
            }
        }
    }
    assert!(parse(&cairn_control::command(), "cairnctl node weight one 0").is_err(), "values are checked, too");
}

#[test]
fn options_are_grouped_and_state_their_defaults() {
    for (path, command) in programs().iter().flat_map(all_commands) {
        let options: Vec<_> = arguments(&command).filter(|arg| !arg.is_positional()).collect();
        for option in &options {
            let (name, heading) = (option.get_id(), option.get_help_heading());
            let count = options.iter().filter(|other| other.get_help_heading() == heading).count();
            assert!(count <= MAX_OPTIONS_PER_HEADING, "{path} has {count} options under the heading {heading:?}");
            let help = option.get_help().unwrap_or_else(|| panic!("{path}: {name} has no help text")).to_string();
            let is_stated = !option.get_default_values().is_empty() || help.contains("[default: ");
            let is_required = option.is_required_set() || help.contains("Required unless");
            assert!(is_stated || is_required, "{path}: {name} does not state its default");
        }
    }
}

/// Formats the list item of an argument. The usage line shows whether it is required.
fn item(arg: &Arg) -> String {
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let (meaning, stated) = help.split_once(" [default: ").unwrap_or((help.as_str(), ""));
    let default = match arg.get_default_values().first() {
        Some(value) => format!("`{}`", value.display()),
        None => stated.trim_end_matches(']').to_owned(),
    };
    let mut text = format!("- `{arg}`: {}.", meaning.trim_end_matches('.'));
    if arg.get_action().takes_values() && !matches!(default.as_str(), "" | "none") {
        text += &format!(" Default: {default}.");
    }
    for value in arg.get_possible_values() {
        text += &value.get_help().map(|help| format!("\n  - `{}`: {help}", value.get_name())).unwrap_or_default();
    }
    text + "\n"
}

fn link(label: &str, path: &str) -> String {
    format!("[`{label}`](#{})", path.replace(' ', "-"))
}

/// Formats the arguments of a command. An option that an earlier section has described is only named.
fn argument_list(path: &str, command: &Command, described: &mut Described) -> String {
    let mut sorted: Vec<_> = arguments(command).collect();
    sorted.sort_by_key(|arg| (!arg.is_positional(), arg.get_help_heading()));
    let here = format!("As for {}", link(path.trim_start_matches("cairnctl "), path));
    let (mut text, mut repeated) = (String::new(), BTreeMap::<String, Vec<String>>::new());
    for arg in sorted {
        let place = described.entry(item(arg)).or_insert_with(|| here.clone());
        match arg.get_long() {
            Some(name) if *place != here => repeated.entry(place.clone()).or_default().push(format!("`--{name}`")),
            _ => text += &item(arg),
        }
    }
    for (place, names) in repeated {
        text += &format!("- {place}: {}\n", names.join(", "));
    }
    text
}

/// Formats the section of a command.
fn section(path: &str, command: &Command, described: &mut Described) -> String {
    let mut text = format!("{} {path}\n\n", "#".repeat(path.split(' ').count()));
    let about = command.get_long_about().or(command.get_about()).expect("a description").to_string();
    text += &format!("{}.\n\n", about.trim_end_matches('.'));
    if command.has_subcommands() {
        let names = subcommands(command).map(Command::get_name);
        let links: Vec<_> = names.map(|name| link(name, &format!("{path} {name}"))).collect();
        text += &format!("Commands: {}\n", links.join(", "));
    } else {
        let usage = command.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage: ");
        if usage.trim_end_matches(" [OPTIONS]") != path {
            text += &format!("`{usage}`\n\n");
        }
        text += &argument_list(path, command, described);
    }
    let mut examples = example_lines(command);
    // The comment of a command's only example would repeat its description.
    if examples.len() == 2 {
        examples.remove(0);
    }
    let adds_to_usage = |line: &str| line.starts_with("cairnctl") && line.trim_end_matches(" --json") != path;
    if examples.iter().map(String::as_str).any(adds_to_usage) {
        text += &format!("\n```sh\n{}\n```\n", examples.join("\n"));
    }
    text
}

#[test]
fn the_cairnctl_reference_is_up_to_date() {
    const REGENERATE: &str = "CAIRN_WRITE_REFERENCE=1 deploy/test -E 'test(cairnctl_reference)'";
    let commands = all_commands(&cairn_control::command());
    let (_, status) = commands.iter().find(|(path, _)| path == "cairnctl status").expect("the command");
    let option = |name| arguments(status).find(|arg| arg.get_long() == Some(name)).expect("a common option");
    let common = COMMON_OPTIONS.map(option).map(item);
    let mut described =
        Described::from(common.clone().map(|text| (text, "[Common options](#common-options)".to_owned())));
    let mut sections: Vec<_> = commands.iter().map(|(path, command)| section(path, command, &mut described)).collect();
    sections.insert(1, format!("## Common options\n\n{}", common.concat()));
    let page = format!("<!-- Generated from the help texts. To update it, run: {REGENERATE} -->\n\n");
    let (page, file) = (page + &sections.join("\n"), repository("docs/cairnctl.md"));
    if std::env::var_os("CAIRN_WRITE_REFERENCE").is_some() {
        write_to_repository(&file, &page);
    }
    assert!(fs::read_to_string(file).is_ok_and(|text| text == page), "docs/cairnctl.md is outdated. Run: {REGENERATE}");
}
