package preflight

import (
	"fmt"
	"slices"
	"strings"

	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// maxNamed is the number of nodes whose addresses a refusal lists.
const maxNamed = 5

// Refusal says that a command has changed nothing, because what it would give up has answered. It
// wraps a *wire.Error with CodeUnsafe.
type Refusal struct {
	// Answered has the nodes that would be given up, or that hold what would be.
	Answered Answers
	// text says what has answered, and what to do.
	text string
}

// Error implements error.
func (r *Refusal) Error() string { return r.text }

// Unwrap gives the refusal the code of a node's refusals.
func (r *Refusal) Unwrap() error { return &wire.Error{Code: wire.CodeUnsafe, Detail: r.text} }

// refuse returns a *Refusal, or nil if nobody has answered. before is the text before the list of
// the nodes, and remedy says what the operator can do.
func refuse(answered Answers, before, remedy string) error {
	if len(answered) == 0 {
		return nil
	}
	return &Refusal{answered, fmt.Sprintf("%s %s: %s", before, answered.describe(), remedy)}
}

// describe returns a text such as "nodes 1,2, which answered at a:7400 and b:7400".
func (all Answers) describe() string {
	var addresses []string
	for _, a := range all[:min(len(all), maxNamed)] {
		addresses = append(addresses, a.Address)
	}
	if len(all) > maxNamed {
		addresses = append(addresses, "others")
	}

	text := fmt.Sprintf("%s, which answered at %s", ops.NodePhrase(all.Nodes()), strings.Join(addresses, " and "))
	if slices.ContainsFunc(all, Answer.isLed) {
		text += ", with a quorum"
	}
	return text
}
