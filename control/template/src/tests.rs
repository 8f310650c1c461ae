//! Tests the output and the error texts of templates. The expected results are the same as with Go's
//! text/template.

use proptest::prelude::*;

use super::*;

struct Data;

impl SecretFunctions for Data {
    fn secret(&self, target: &str) -> Result<Vec<u8>, CallError> {
        match target {
            "password" => Ok(b"hunter2".to_vec()),
            "key" => Ok(b"\xff<\xc3".to_vec()),
            _ => Err(CallError(format!("secret target {target} not found"))),
        }
    }

    fn config(&self, target: &str) -> Result<Vec<u8>, CallError> {
        Err(CallError(format!("config target {target} not found")))
    }

    fn env(&self, name: &str) -> String {
        if name == "MODE" {
            "fast".to_string()
        } else {
            String::new()
        }
    }
}

fn expanded(text: &str, functions: Option<&dyn SecretFunctions>) -> Result<String, String> {
    let labels = BTreeMap::from([("a", "1"), ("b", "2"), ("empty", "")].map(|(k, v)| (k.into(), v.into())));
    let values = TemplateValues {
        service_name: "web",
        service_labels: Some(&labels),
        node_hostname: "n1",
        node_os: "linux",
        task_id: "abcdefghij",
        task_slot: "3".to_string(),
        ..TemplateValues::default()
    };
    let bytes = expand_bytes(text.as_bytes(), &values, functions).map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[test]
fn bytes_that_are_not_utf8_pass_through() {
    let values = TemplateValues::default();
    let cases: [(&[u8], &[u8]); 6] = [
        (br#"{{secret "key"}}"#, b"\xff<\xc3"),
        (br#"{{secret "key" | len}} {{index (secret "key") 0}}"#, b"3 255"),
        (br#"{{secret "key" | html}}"#, b"\xff&lt;\xc3"),
        (
            br#"{{$k := secret "key"}}{{printf "%x %q" $k $k}}"#,
            br#"ff3cc3 "\xff<\xc3""#,
        ),
        (br#"{{secret "key" | printf "%3.1s"}}"#, b"  \xff"),
        (b"caf\xe9 {{- 1 -}} \xe9{{/* \xe9 */}}", b"caf\xe91\xe9"),
    ];
    for (template, expected) in cases {
        assert_eq!(expand_bytes(template, &values, Some(&Data)).unwrap(), expected);
    }
    let quoted = expand_bytes(b"{{\"\xe9\"}}", &values, None).unwrap_err();
    let half = expand(r#"{{slice "é" 1}}"#, &values).unwrap_err();
    for error in [quoted, half] {
        assert!(error.to_string().ends_with("is not UTF-8"), "{error}");
    }
}

#[test]
fn literals_have_the_syntax_of_go() {
    for (template, expected) in [
        (
            "{{010}} {{-0o17}} {{0b11}} {{0X1f}} {{0}} {{1_0}}",
            "8 -15 3 31 0 10",
        ),
        (
            r#"{{"\x41\101\u00e9\xc3\xa9\U0001F600\a\v"}}"#,
            "AAéé\u{1f600}\x07\x0b",
        ),
        (r#"{{'\xff'}} {{'\u00e9'}} {{len "\xff"}}"#, "255 233 1"),
    ] {
        assert_eq!(expanded(template, None).unwrap(), expected);
    }
    for literal in ["08", "0x", r#""\x4""#, r#""\400""#, r#""\ud800""#, r#""\q""#] {
        expanded(&format!("{{{{{literal}}}}}"), None).unwrap_err();
    }
}

#[test]
fn a_small_template_cannot_take_much_memory() {
    assert_eq!(
        expanded(r#"{{printf "%70000d" 1 | len}}"#, None).unwrap(),
        "70000"
    );
    let large = r#"{{$a := printf "%2000000d" 1}}"#;
    let bombs = [
        format!(r#"{{{{"\\"{}}}}}"#, " | js".repeat(60)),
        format!("{large}{{{{join $a{}}}}}", r#" """#.repeat(10_000)),
        format!("{large}{}", "{{$b := $a}}".repeat(10_000)),
    ];
    for bomb in bombs {
        assert!(expanded(&bomb, None).unwrap_err().ends_with("too large"));
    }
    let mut service = skep_model::ServiceSpec::default();
    service.task.container.env = vec![format!("A={large}{{{{$a}}}}"); 10_000];
    assert!(
        spec::expand_with_placeholders(&service)
            .unwrap_err()
            .to_string()
            .ends_with("too large together")
    );
}

#[test]
fn output_matches_go() {
    let cases = [
        ("plain } text {", "plain } text {"),
        (
            "{{.Service.Name}}-{{ .Task.Slot }}@{{.Node.Hostname}}",
            "web-3@n1",
        ),
        ("{{.Node.Platform.OS}}", "linux"),
        (
            "{{.Service.Labels.a}}{{index .Service.Labels \"b\"}}{{index .Service.Labels \"none\"}}",
            "12",
        ),
        ("{{.Service.Labels}}", "map[a:1 b:2 empty:]"),
        ("a \n {{- /* a comment */ -}} \n b", "ab"),
        ("a {{- \"}}\" -}} b", "a}}b"),
        ("{{if eq .Task.Slot \"3\"}}third{{else}}other{{end}}", "third"),
        (
            "{{if eq .Task.Slot \"1\" \"2\"}}a{{else if ne .Node.Hostname \"n1\"}}b{{else}}c{{end}}",
            "c",
        ),
        ("{{if and .Service.Name (not .Service.ID)}}yes{{end}}", "yes"),
        ("{{or .Service.ID \"none\"}}", "none"),
        (r#"{{"piped" | or "x"}} {{"piped" | or ""}}"#, "x piped"),
        (r#"{{"piped" | and 0}} {{"piped" | and 1}}"#, "0 piped"),
        (
            "{{with .Service.Labels.a}}[{{.}}]{{end}}{{with .Service.Labels.empty}}x{{else}}-{{end}}",
            "[1]-",
        ),
        (
            "{{range $k, $v := .Service.Labels}}{{$k}}={{$v}};{{end}}",
            "a=1;b=2;empty=;",
        ),
        ("{{range .Service.Labels}}<{{.}}>{{else}}none{{end}}", "<1><2><>"),
        (
            "{{$x := 1}}{{if true}}{{$x = 2}}{{end}}{{$x}}{{$.Service.Name}}",
            "2web",
        ),
        (
            "{{join \",\" \"a\" \"b\"}}{{.Service.Name | printf \"%5s|%-5s|\" \"x\"}}",
            "a,b    x|web  |",
        ),
        (
            "{{printf \"%03d %q %v %t\" 7 \"a\" 1 true}}{{slice .Task.ID 2 5}}{{len .Task.ID}}",
            "007 \"a\" 1 truecde10",
        ),
        (
            "{{html \"<a>\"}}{{urlquery \"a b&c\"}}{{print 1 2 \"x\" 3}}",
            "&lt;a&gt;a+b%26c1 2x3",
        ),
        ("{{`raw\\n`}}{{'a'}}{{ -3 }}", "raw\\n97-3"),
    ];
    for (text, result) in cases {
        assert_eq!(expanded(text, None).as_deref(), Ok(result), "{text}");
    }
}

#[test]
fn secrets_and_configs_have_extra_functions() {
    let text = "{{secret \"password\"}} {{env \"MODE\"}}{{env \"NONE\"}} {{.Service.Name}}";
    assert_eq!(expanded(text, Some(&Data)).as_deref(), Ok("hunter2 fast web"));
    assert_eq!(
        expanded("a\n {{ secret \"x\" }}", Some(&Data)).unwrap_err(),
        "template: expansion:2:4: executing \"expansion\" at <secret \"x\">: error calling secret: secret target x not found"
    );
    assert_eq!(
        expanded(text, None).unwrap_err(),
        "template: expansion:1: function \"secret\" not defined"
    );
}

#[test]
fn errors_are_worded_as_in_go() {
    let cases = [
        (
            "{{.Nothing}}",
            "1:2: executing \"expansion\" at <.Nothing>: can't evaluate field Nothing in type *template.Context",
        ),
        (
            "{{.Task.Colour}}",
            "1:7: executing \"expansion\" at <.Task.Colour>: can't evaluate field Colour in type struct { ID string; Name string; Slot string }",
        ),
        (
            "{{.Service.Labels.absent}}",
            "1:10: executing \"expansion\" at <.Service.Labels.absent>: map has no entry for key \"absent\"",
        ),
        ("{{.Task.Slot", "1: unclosed action"),
        ("\n{{nothing}}", "2: function \"nothing\" not defined"),
        ("{{if true}}", "1: unexpected EOF"),
        ("{{end}}", "1: unexpected {{end}}"),
        ("{{}}", "1: missing value for command"),
        ("{{$x}}", "1: undefined variable \"$x\""),
        ("{{define \"a\"}}{{end}}", "1: {{define}} is not supported"),
    ];
    for (text, message) in cases {
        assert_eq!(
            expanded(text, None).unwrap_err(),
            format!("template: expansion:{message}"),
            "{text}"
        );
    }
}

/// Managers expand any template that a user sends, so the work must be limited.
#[test]
fn runaway_templates_are_aborted() {
    let doubled = "{{$x = print $x $x}}".repeat(64);
    assert!(expanded(&format!("{{{{$x := \"aaaaaaaa\"}}}}{doubled}"), None).is_err());
    assert!(expanded("{{printf \"%999999999s\" \"a\"}}", None).is_err());
    let ranges = "{{range $.Service.Labels}}".repeat(30) + "x" + &"{{end}}".repeat(30);
    assert!(expanded(&ranges, None).is_err());
    let deep = format!("{{{{{}1{}}}}}", "(".repeat(10_000), ")".repeat(10_000));
    assert!(expanded(&deep, None).is_err());
    let blocks = "{{if true}}".repeat(10_000) + &"{{end}}".repeat(10_000);
    assert!(expanded(&blocks, None).is_err());
}

#[test]
fn operands_count_as_steps() {
    // The action runs 243 times.
    let action = format!("{{{{and{}}}}}", " 1".repeat(300));
    let text = "{{range $.Service.Labels}}".repeat(5) + action.as_str() + &"{{end}}".repeat(5);
    let error = expanded(&text, None).unwrap_err();
    assert!(error.ends_with("does not come to an end"), "{error}");
}

#[test]
fn spec_errors_name_the_field() {
    use skep_model::ServiceSpec;
    let mut spec = ServiceSpec {
        labels: BTreeMap::from([("zone".to_string(), "a".to_string())]),
        ..ServiceSpec::default()
    };
    let container = &mut spec.task.container;
    container.env = vec![
        "Z={{.Service.Labels.zone}}".into(),
        "{{no template in a name}}".into(),
    ];
    container.hostname = "{{.Service.Name}}-{{.Task.Slot}}".into();
    let container = spec::expand_with_placeholders(&spec).unwrap();
    assert_eq!(container.env[0], "Z=a");
    assert_eq!(container.hostname, "servicename-1");
    spec.task.container.env.push("B={{.X}}".into());
    let error = spec::expand_with_placeholders(&spec).unwrap_err().to_string();
    assert_eq!(
        error,
        "expanding env failed: expanding env \"B={{.X}}\": template: expansion:1:2: executing \"expansion\" at <.X>: can't evaluate field X in type *template.Context"
    );
}

proptest! {
    #[test]
    fn arbitrary_input_does_not_panic(text in "(\\{\\{|\\}\\}|-| |\\$x|:=|\\.|[a-zé.()|\"'`\\\\$=,0-9]|if|end|range|else|print|\n){0,40}") {
        expanded(&text, Some(&Data)).ok();
    }
}
