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
	// Costs describe what is given up, one sentence each. If Costs, Deletions and Rights are all
	// empty, the user is not asked, unless Strict is set.
	Costs []string
	// Deletions name the data that the command deletes, such as "3 keys of keyspace a". They are
	// printed after the costs: as "this deletes ..." before a prompt, or else as "this has deleted
	// ..." afterwards.
	Deletions []string
	// Rights say who gains or loses a right as a side effect, a sentence each. They are always
	// printed before the command acts.
	Rights []string
	// Strict makes the command ask even if there is nothing to list, and makes it fail without a
	// terminal unless --yes is given. Do not set it for a command that was released without it,
	// because scripts that call the command without --yes would break.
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

// ConfirmAndRun runs do, which causes the loss l. On a terminal it first prints l and asks for
// confirmation, unless l.Yes is set.
//
// If it does not ask, it prints l.Rights before do. It prints the costs and deletions as warnings,
// and only after do has succeeded. If do fails, a script therefore finds no report of a loss on
// stderr. Pass a ctx that only a signal ends, as for Confirm.
func (sh *Shell) ConfirmAndRun(ctx context.Context, l Loss, do func() error) error {
	asks := !l.Yes && (l.Strict || (sh.Interactive && !l.isEmpty()))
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

// warnOfCosts prints the costs of l, and then each of its deletions with prefix in front.
func (sh *Shell) warnOfCosts(l Loss, prefix string) {
	sh.Warn(l.Costs)
	for _, what := range l.Deletions {
		sh.Warn([]string{prefix + what})
	}
}

// ConfirmRights is like ConfirmAndRun, for a command that only changes rights. It runs nothing. If
// it returns nil, the command may act.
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

// WarnOnce prints a warning on stderr, unless it has printed the same one before.
func (sh *Shell) WarnOnce(warning string) {
	if _, repeated := sh.warned.LoadOrStore(warning, true); !repeated {
		sh.Warn([]string{warning})
	}
}

// maxAnswer is the most bytes that are read of an answer, which is a line typed by a person.
const maxAnswer = 256

// Confirm asks the user whether to go on. It returns an error unless the answer is yes, and also if
// there is no terminal. Pass a ctx that only a signal ends, so that --timeout does not limit the
// time to answer.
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
			return sh.checkAfterAnswer()
		}
		return exit.New(exit.Refused, errors.New("not confirmed: nothing was changed"), "answer y, or add --yes")
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// CheckAfterAnswers makes Confirm call check whenever the user has agreed, and return its error.
// check makes sure that the question is still about the same thing.
func (sh *Shell) CheckAfterAnswers(check func() error) { sh.afterAnswer = check }

func (sh *Shell) checkAfterAnswer() error {
	if sh.afterAnswer == nil {
		return nil
	}
	return sh.afterAnswer()
}
