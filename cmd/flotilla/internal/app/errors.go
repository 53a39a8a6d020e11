package app

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/raft/wire"
)

// printError writes e for people, or as one JSON object for scripts.
func printError(e *exit.Error, w io.Writer, asJSON bool) {
	if asJSON {
		_ = shell.PrintJSON(w, struct {
			Code    string `json:"code"`
			Class   string `json:"class"`
			Message string `json:"message"`
			Hint    string `json:"hint"`
		}{cmp.Or(e.Name, exit.ClassName(e.Code)), exit.ClassName(e.Code), e.Error(), e.Hint})
		return
	}
	fmt.Fprintf(w, "flotilla: %s\n", strings.ReplaceAll(e.Error(), "\n", "\n  "))
	if e.Hint != "" {
		fmt.Fprintf(w, "  -> %s\n", strings.ReplaceAll(e.Hint, "\n", "\n     "))
	}
}

// errorsAsJSON reports whether err is printed as JSON. Errors follow the format of results; for
// serve and dev they follow the format of the log.
func errorsAsJSON(v cmdline.Invocation, err error, sh *shell.Shell) bool {
	// setting looks up a flag's value. Prefer the resolved settings, if the command got far enough
	// to have them.
	setting := v.RawValue
	if run := (*cmdline.RunError)(nil); errors.As(err, &run) {
		setting = run.Settings.Text // the configuration file counts too
	}
	if v.HasFlag("log-level") && !v.HasFlag("output") { // serve and dev
		return v.HasFlag("log-format") && setting("log-format") == "json"
	}
	return shell.OutputMode(setting("output"), sh) == "json"
}

// refusalPrefix matches the "group N: code: " that package wire puts before the reason for a
// refusal. The prefix is redundant, because the exit code and the JSON form say the same. It must
// be found in the text, because released nodes send it inside their messages, including messages
// that quote other refusals.
var refusalPrefix = regexp.MustCompile(
	`group \d+: (?:` + fmt.Sprintf("%v|%v|%v", wire.CodeConflict, wire.CodeBadRequest, wire.CodeUnsafe) + `): `,
)

// prefixedCommands matches the commands of versions 0.1 and 0.2 that talk to a cluster. Scripts may
// match their messages, so these commands keep refusalPrefix.
var prefixedCommands = regexp.MustCompile(`^(serve|dev|status|health|bench|(kv|group|snapshot|offline) .*|` +
	`member (list|add|drain|remove|replace-address|token)|keyspace (create|list|delete|import|export|quota))$`)

// withoutRefusalPrefix returns e without refusalPrefix, unless it comes from one of
// prefixedCommands. err is the original error from which e was made, and tells which command
// has failed.
func withoutRefusalPrefix(e *exit.Error, err error) *exit.Error {
	run, ok := errors.AsType[*cmdline.RunError](err)
	if !ok || prefixedCommands.MatchString(run.Settings.Command) {
		return e
	}
	return exit.Named(e.Code, e.Name, errors.New(refusalPrefix.ReplaceAllString(e.Error(), "")), e.Hint)
}
