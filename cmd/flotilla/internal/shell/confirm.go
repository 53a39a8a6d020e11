package shell

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"strings"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/exit"

	"github.com/urfave/cli/v2"
)

// Loss describes what a command is about to give up (redundancy, data or history), and the access
// rights that it changes. It is the input of a confirmation prompt.
type Loss struct {
	Question string
	// Costs say how much is lost, a sentence each. Without costs, deletions or rights nothing is
	// asked, unless Strict is set.
	Costs []string
	// Deletions name the data that the command deletes, such as "3 keys of keyspace a". They are
	// printed after the costs: as "this deletes ..." before a prompt, or else as "this has deleted
	// ..." afterwards.
	Deletions []string
	// Rights say who gains or loses a right as a side effect, a sentence each. They are always
	// printed before the command acts.
	Rights []string
	// Strict makes the command always ask, and require --yes without a terminal. Do not set it for
	// a command that was released without it, because scripts that call the command without --yes
	// would break.
	Strict bool
	// Yes says that the user has agreed on the command line.
	Yes bool
}

// isEmpty reports whether l has nothing to tell.
func (l Loss) isEmpty() bool { return len(l.Costs)+len(l.Deletions)+len(l.Rights) == 0 }

// YesFlag returns the flag --yes for a command whose Loss is not Strict.
func YesFlag() cli.Flag {
	return cmdline.Toggle("yes", "do not ask before redundancy, data or history is given up, or rights change; nothing is asked without a terminal")
}

// ConfirmAndRun runs do, which causes the loss l. On a terminal it first prints the costs and asks,
// unless l.Yes is set.
//
// If it does not ask, it prints the costs as warnings, and only after do has succeeded. If do
// fails, a script therefore finds only the error on stderr. ctx is as for Confirm.
func (sh *Shell) ConfirmAndRun(ctx context.Context, l Loss, do func() error) error {
	asks := !l.Yes && (l.Strict || sh.Interactive && !l.isEmpty())
	if asks {
		if err := sh.ConfirmLoss(ctx, l); err != nil {
			return err
		}
	} else {
		sh.Warn(l.Rights)
	}
	err := do()
	if err == nil && !asks {
		sh.warnOfCosts(l, "this has deleted ")
	}
	return err
}

// ConfirmLoss prints the costs of l if there is a terminal, and asks l's question. It is the first
// step of ConfirmAndRun. A command calls it directly if the command's own output reports the loss,
// so that no warnings are needed afterwards.
func (sh *Shell) ConfirmLoss(ctx context.Context, l Loss) error {
	if sh.Interactive {
		sh.warnOfCosts(l, "this deletes ")
		sh.Warn(l.Rights)
	}
	return sh.Confirm(ctx, l.Question)
}

// warnOfCosts prints the costs of l, and then each of its deletions after lead.
func (sh *Shell) warnOfCosts(l Loss, lead string) {
	sh.Warn(l.Costs)
	for _, what := range l.Deletions {
		sh.Warn([]string{lead + what})
	}
}

// ConfirmRights is ConfirmAndRun for a command that only changes rights. If it returns nil, the
// command may act.
func (sh *Shell) ConfirmRights(ctx context.Context, question string, rights []string, yes bool) error {
	return sh.ConfirmAndRun(ctx, Loss{Question: question, Rights: rights, Yes: yes}, func() error {
		return nil
	})
}

// Warn prints each warning on stderr.
func (sh *Shell) Warn(warnings []string) {
	for _, warning := range warnings {
		fmt.Fprintln(sh.Err, "flotilla: warning:", escape.Line(warning))
	}
}

// maxAnswer bounds what is read of an answer: a line typed by a person.
const maxAnswer = 256

// Confirm asks a person whether to go on, and refuses if there is none. Pass a ctx that only a
// signal ends, so that --timeout does not limit the time to answer.
func (sh *Shell) Confirm(ctx context.Context, question string) error {
	if !sh.Interactive {
		return exit.New(
			exit.Refused,
			errors.New("not confirmed, and no terminal to ask on: nothing was changed"),
			"if you mean it, add --yes",
		)
	}

	fmt.Fprintf(sh.Err, "%s [y/N] ", question)
	answer := make(chan string, 1)
	go func() { // This goroutine may block until the process exits.
		// After a read error, use what was read so far.
		line, _ := bufio.NewReaderSize(sh.In, maxAnswer).ReadSlice('\n')
		answer <- strings.ToLower(strings.TrimSpace(string(line)))
	}()
	select {
	case a := <-answer:
		if a == "y" || a == "yes" {
			return nil
		}
		return exit.New(exit.Refused, errors.New("not confirmed: nothing was changed"), "answer y, or add --yes")
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
