package source

import (
	"errors"
	"fmt"
)

// The errors about URLs and credentials are shown in two situations: for a link, where the nodes
// connect to a source, and for a command that connects to an etcd itself. wording has the phrases
// that differ between the two.
type wording struct {
	aSource, theSource string
	// weReach says who connects.
	weReach string
	// whyTCP and mustExist end a sentence about a URL and a directory. They may be empty.
	whyTCP, mustExist string
}

var (
	// linkWording is for a link, whose source every node connects to.
	linkWording = wording{
		aSource:   "a source",
		theSource: "the source",
		weReach:   "the nodes reach",
		whyTCP:    ", because every node has to reach it over TCP",
		mustExist: ": the directory must exist at every node",
	}
	// directWording is for a command that connects to an etcd itself.
	directWording = wording{
		aSource:   "an etcd",
		theSource: "the etcd",
		weReach:   "this machine reaches",
	}
)

// inputError refuses the URLs or the directory of credentials that a user has given. text builds
// its message from either wording.
type inputError struct {
	text  func(wording) string
	cause error // may be nil
}

func refuseInput(text func(wording) string) error { return &inputError{text: text} }

// refuseDirectory reports that the directory of credentials cannot be found. suffix ends the text.
func refuseDirectory(cause error, suffix string) error {
	return &inputError{
		text:  func(w wording) string { return fmt.Sprintf("%v%s%s", cause, w.mustExist, suffix) },
		cause: cause,
	}
}

func (e *inputError) Error() string { return e.text(linkWording) }
func (e *inputError) Unwrap() error { return e.cause }

// DirectText words an error of ParseEndpoints or ReadIdentity for a command that connects to an
// etcd itself, so that there are no nodes and no source.
func DirectText(err error) string {
	if e, ok := errors.AsType[*inputError](err); ok {
		return e.text(directWording)
	}
	return err.Error()
}
