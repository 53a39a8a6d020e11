package shell

import (
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

// Done prints the result of a change that has been made; message is the change in one line. If show
// fails, that is a warning and the command still succeeds: any other exit code would tell a script
// that the change was not made.
func (sh *Shell) Done(message string, show func() error) error {
	stop := SurviveBrokenPipes()
	defer stop()
	if err := show(); err != nil {
		fmt.Fprintf(sh.Err, "flotilla: done (%s), but the result could not be printed in full: %v\n", message, err)
	}
	return nil
}

// ShowDone is Done with result as the JSON form and message as the form for people.
func (sh *Shell) ShowDone(mode, message string, result any) error {
	return sh.Done(message, func() error { return sh.Show(mode, message, result) })
}

// SurviveBrokenPipes makes a write to a closed stdout or stderr an error instead of the end of the
// process, until stop is called.
func SurviveBrokenPipes() (stop func()) {
	pipes := make(chan os.Signal, 1)
	signal.Notify(pipes, syscall.SIGPIPE)
	return func() { signal.Stop(pipes) }
}
