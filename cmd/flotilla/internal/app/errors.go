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

// printError writes the error with which a command has failed to w. Normally it writes the message
// and a hint at what to do next, as text. If asJSON is set, it writes one JSON object for scripts.
// In that object, "class" is the name of the process's exit code, and "code" is the name of the
// specific error, or the class again if the error has no name.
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

// errorsAsJSON reports whether err, the failure of the command line v, is to be printed as JSON.
// For most commands that is so if --output selects JSON. The commands serve and dev print a log
// instead of results, so for them --log-format decides.
func errorsAsJSON(v cmdline.Invocation, err error, sh *shell.Shell) bool {
	// setting looks up a flag's value. RawValue knows only the command line and the environment. A
	// RunError means that the command has begun to run, and carries its complete settings.
	setting := v.RawValue
	if run := (*cmdline.RunError)(nil); errors.As(err, &run) {
		setting = run.Settings.Text // includes the configuration file
	}
	if v.HasFlag("log-level") && !v.HasFlag("output") { // only serve and dev have such flags
		return v.HasFlag("log-format") && setting("log-format") == "json"
	}
	return shell.OutputMode(setting("output"), sh) == "json"
}

// refusalPrefix matches the "group N: code: " that package wire puts before the reason why a
// request was refused. The prefix is redundant, because the exit code and the JSON form say the
// same. It can only be removed by searching the error's text, because released nodes send it as a
// part of their messages, even in the middle of a message that quotes another refusal.
var refusalPrefix = regexp.MustCompile(
	`group \d+: (?:` + fmt.Sprintf("%v|%v|%v", wire.CodeConflict, wire.CodeBadRequest, wire.CodeUnsafe) + `): `,
)

// withoutRefusalPrefix returns e with refusalPrefix removed from its message.
func withoutRefusalPrefix(e *exit.Error) *exit.Error {
	return exit.Named(e.Code, e.Name, errors.New(refusalPrefix.ReplaceAllString(e.Error(), "")), e.Hint)
}
