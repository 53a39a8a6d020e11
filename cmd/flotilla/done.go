package main

import (
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

// done prints the result of a change that has been made; said is the change in one line. If show fails, that is a warning and the
// command still succeeds: any other exit code would tell a script that the change was not made.
func (sh *shell) done(said string, show func() error) error {
	defer surviveBrokenPipes()()
	if err := show(); err != nil {
		fmt.Fprintf(sh.err, "flotilla: done (%s), but the result could not be printed in full: %v\n", said, err)
	}
	return nil
}

// doneAs is done with result as the JSON form and said as the form for people.
func (sh *shell) doneAs(mode, said string, result any) error {
	return sh.done(said, func() error { return sh.show(mode, said, result) })
}

// surviveBrokenPipes makes a write to a closed stdout or stderr an error instead of the end of the process, until stop is called.
func surviveBrokenPipes() (stop func()) {
	pipes := make(chan os.Signal, 1)
	signal.Notify(pipes, syscall.SIGPIPE)
	return func() { signal.Stop(pipes) }
}
