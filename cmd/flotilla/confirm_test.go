package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
)

// TestConfirm: a person is asked and has to say yes; a script, which cannot be asked, is refused.
func TestConfirm(t *testing.T) {
	for _, c := range []struct {
		attended bool
		answer   string
		goesOn   bool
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
		var said bytes.Buffer
		sh := &shell{in: strings.NewReader(c.answer), err: &said, attended: c.attended}
		err := sh.confirm(t.Context(), "really?")
		if (err == nil) != c.goesOn || err != nil && classify(err).code != exitRefused {
			t.Errorf("%q (attended %v): %v", c.answer, c.attended, err)
		}
		if strings.Contains(said.String(), "really?") != c.attended {
			t.Errorf("attended %v, said %q", c.attended, said.String())
		}
	}
}

// TestConfirmInterrupted: a signal ends the wait for an answer.
func TestConfirmInterrupted(t *testing.T) {
	nobody, keys := io.Pipe()
	defer keys.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	sh := &shell{in: nobody, err: io.Discard, attended: true}
	if err := sh.confirm(ctx, "really?"); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

func TestGiveUpAsksPeopleAndWarnsScripts(t *testing.T) {
	const warning, question = "flotilla: warning: much\n", "really? [y/N] "
	costs := []string{"much"}
	for _, c := range []struct {
		why, answer string // without an answer there is no terminal
		loss        loss
		failure     error
		runs        bool
		said        string
	}{
		{"a person agrees", "y", loss{costs: costs}, nil, true, warning + question},
		{"a person declines", "n", loss{costs: costs}, nil, false, warning + question},
		{"nothing is lost", "n", loss{}, nil, true, ""},
		{"--yes", "n", loss{costs: costs, yes: true}, nil, true, warning},
		{"a script", "", loss{costs: costs}, nil, true, warning},
		{"a script whose command fails", "", loss{costs: costs}, io.EOF, true, ""},
		{"a person declines a change of rights", "n", loss{rights: costs}, nil, false, warning + question},
		{"a script hears of rights beforehand", "", loss{rights: costs}, io.EOF, true, warning},
		{"a script that needs --yes", "", loss{costs: costs, strict: true}, nil, false, ""},
	} {
		var said bytes.Buffer
		sh, ran := &shell{in: strings.NewReader(c.answer), err: &said, attended: c.answer != ""}, false
		c.loss.question = "really?"
		err := sh.giveUp(t.Context(), c.loss, func() error { ran = true; return c.failure })
		if ran != c.runs || said.String() != c.said || (err == nil) != (c.runs && c.failure == nil) {
			t.Errorf("%s: ran %t, said %q: %v", c.why, ran, &said, err)
		}
	}
}
