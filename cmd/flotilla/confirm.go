package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
)

// loss is the redundancy, data or history that a command is about to give up, and the rights that it changes on the way.
type loss struct {
	question string
	// costs say how much is lost, a sentence each. A loss without costs or rights is none, unless it is strict.
	costs []string
	// rights say who gains or loses a right as a side effect, a sentence each. They are always printed before the command acts.
	rights []string
	// strict is for a command that needs --yes where there is no terminal. It cannot be added to a released command, whose scripts
	// must keep working.
	strict bool
	// yes says that the user has agreed on the command line.
	yes bool
}

// yesFlag is the flag of a command whose loss is not strict.
func yesFlag() cli.Flag {
	return cmdline.Toggle("yes", "do not ask before redundancy, data or history is given up, or rights change; nothing is asked without a terminal")
}

// giveUp runs do, which causes the loss l. A person is told the costs and asked first. Otherwise the costs are printed as warnings
// afterwards, so that a script finds only the error on stderr if do fails. ctx is as for confirm.
func (sh *shell) giveUp(ctx context.Context, l loss, do func() error) error {
	asks := !l.yes && (l.strict || sh.attended && len(l.costs)+len(l.rights) > 0)
	if asks {
		if err := sh.ask(ctx, l); err != nil {
			return err
		}
	} else {
		sh.warn(l.rights)
	}
	err := do()
	if err == nil && !asks {
		for _, cost := range l.costs {
			sh.warn([]string{strings.Replace(cost, "this deletes ", "this has deleted ", 1)})
		}
	}
	return err
}

// ask tells a person the costs of l and puts its question. A command whose result says what it gave up needs only this step of giveUp.
func (sh *shell) ask(ctx context.Context, l loss) error {
	if sh.attended {
		sh.warn(l.costs)
		sh.warn(l.rights)
	}
	return sh.confirm(ctx, l.question)
}

// announce is giveUp for a command that only changes rights. If it returns nil, the command may act.
func (sh *shell) announce(ctx context.Context, question string, rights []string, yes bool) error {
	return sh.giveUp(ctx, loss{question: question, rights: rights, yes: yes}, func() error { return nil })
}

func (sh *shell) warn(warnings []string) {
	for _, warning := range warnings {
		fmt.Fprintln(sh.err, "flotilla: warning:", escape.Line(warning))
	}
}

// giveUp is shell.giveUp for an operation on the cluster, which gets the whole timeout however long the person has thought.
func (c connection) giveUp(sh *shell, l loss, do func(context.Context) error) error {
	return sh.giveUp(c.base, l, func() error {
		ctx, cancel := c.operation()
		defer cancel()
		return do(ctx)
	})
}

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
