package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"strings"
)

// maxAnswer bounds what is read of an answer: a line typed by a person.
const maxAnswer = 256

// confirm asks a person whether to go on, and refuses if there is none. Pass a ctx that only a signal ends, so that --timeout does not
// limit the time to think.
func (sh *shell) confirm(ctx context.Context, question string) error {
	if !sh.attended {
		return fail(exitRefused, errors.New("not confirmed, and no terminal to ask on: nothing was changed"), "if you mean it, add --yes")
	}
	fmt.Fprintf(sh.err, "%s [y/N] ", question)
	answer := make(chan string, 1)
	go func() { // may block until the process exits
		line, _ := bufio.NewReaderSize(sh.in, maxAnswer).ReadSlice('\n') // after an error, what was read so far decides
		answer <- strings.ToLower(strings.TrimSpace(string(line)))
	}()
	select {
	case a := <-answer:
		if a == "y" || a == "yes" {
			return nil
		}
		return fail(exitRefused, errors.New("not confirmed: nothing was changed"), "answer y, or say --yes")
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
