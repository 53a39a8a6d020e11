package shell

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"flotilla/cmd/flotilla/internal/exit"
)

// TestConfirm: a person is asked and has to say yes; a script, which cannot be asked, is refused.
func TestConfirm(t *testing.T) {
	for _, c := range []struct {
		interactive bool
		answer      string
		confirmed   bool
	}{
		{true, "y\n", true},
		{true, "YES\n", true},
		{true, " y \n", true},
		{true, "\n", false},
		{true, "n\n", false},
		{true, "yeah\n", false},
		{true, "", false},
		{true, strings.Repeat(" ", 2*maxAnswer) + "y\n", false},
		{false, "y\n", false},
		{false, "", false},
	} {
		var stderr bytes.Buffer
		sh := &Shell{In: strings.NewReader(c.answer), Err: &stderr, Interactive: c.interactive}
		err := sh.Confirm(t.Context(), "really?")
		if (err == nil) != c.confirmed || err != nil && exit.Classify(err).Code != exit.Refused {
			t.Errorf("%q (attended %v): %v", c.answer, c.interactive, err)
		}
		if strings.Contains(stderr.String(), "really?") != c.interactive {
			t.Errorf("attended %v, said %q", c.interactive, stderr.String())
		}
	}
}

// TestConfirmInterrupted: a signal ends the wait for an answer.
func TestConfirmInterrupted(t *testing.T) {
	nobody, keys := io.Pipe()
	defer keys.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	sh := &Shell{In: nobody, Err: io.Discard, Interactive: true}
	if err := sh.Confirm(ctx, "really?"); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

func TestConfirmAndRunAsksPeopleAndWarnsScripts(t *testing.T) {
	const warning, question = "flotilla: warning: much\n", "really? [y/N] "
	costs := []string{"much"}
	for _, c := range []struct {
		why, answer string // without an answer there is no terminal
		loss        Loss
		failure     error
		runs        bool
		stderr      string
	}{
		{"a person agrees", "y", Loss{Costs: costs}, nil, true, warning + question},
		{"a person declines", "n", Loss{Costs: costs}, nil, false, warning + question},
		{"nothing is lost", "n", Loss{}, nil, true, ""},
		{"--yes", "n", Loss{Costs: costs, Yes: true}, nil, true, warning},
		{"a script", "", Loss{Costs: costs}, nil, true, warning},
		{"a script whose command fails", "", Loss{Costs: costs}, io.EOF, true, ""},
		{"a person declines a change of rights", "n", Loss{Rights: costs}, nil, false, warning + question},
		{"a script hears of rights beforehand", "", Loss{Rights: costs}, io.EOF, true, warning},
		{"a person declines a deletion", "n", Loss{Costs: costs, Deletions: []string{"a key"}}, nil, false, warning + "flotilla: warning: this deletes a key\n" + question},
		{"a deletion alone is asked about", "y", Loss{Deletions: []string{"a key"}}, nil, true, "flotilla: warning: this deletes a key\n" + question},
		{"a script hears of a deletion afterwards", "", Loss{Deletions: []string{"a key"}}, nil, true, "flotilla: warning: this has deleted a key\n"},
		{"a script that needs --yes", "", Loss{Costs: costs, Strict: true}, nil, false, ""},
	} {
		var stderr bytes.Buffer
		sh := &Shell{In: strings.NewReader(c.answer), Err: &stderr, Interactive: c.answer != ""}
		ran := false
		c.loss.Question = "really?"
		err := sh.ConfirmAndRun(t.Context(), c.loss, func() error {
			ran = true
			return c.failure
		})
		if ran != c.runs || stderr.String() != c.stderr || (err == nil) != (c.runs && c.failure == nil) {
			t.Errorf("%s: ran %t, said %q: %v", c.why, ran, &stderr, err)
		}
	}
}
