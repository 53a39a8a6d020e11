package exit

import (
	"cmp"
	"fmt"

	"flotilla/raft/wire"
)

// AfterChange returns the error of a command that has changed something, and has then failed
// with e. Scripts take the code Refused to mean that nothing has changed, so it becomes Unknown,
// which tells them to look before they go on.
func AfterChange(e *Error) *Error {
	if e.Code != Refused {
		return e
	}

	hint := e.Hint
	// The general hint of a node's refusal says that nothing has changed.
	if wire.CodeOf(e.Err) == wire.CodeUnsafe {
		hint = ""
	}
	return Named(
		Unknown,
		"partly_done",
		fmt.Errorf("a step has failed, and the command may have made changes before it: %w", e.Err),
		cmp.Or(hint, "see what was done with 'flotilla status', do what the message says, and repeat the command"),
	)
}
