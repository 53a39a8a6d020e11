package records

import (
	"fmt"
	"slices"
	"strings"

	"filippo.io/age"

	"flotilla/raft/wire"
)

// A node must be able to tell whether a stored section ends with the same command as its log, or
// it would continue the backup of another history. It has no private key. So an encrypted section
// names its last command in the clear, in a stanza of its age header. Decryption ignores a stanza
// of an unknown type, so every release reads such a section.
//
// The stanza contains no hash of the command, with which anybody could confirm a guess of a value.

const (
	// lastCommandStanza is the type of the stanza, and lastCommandFormat the beginning of a section
	// that contains one. It takes less than LastCommandBytes, which is less than any age header.
	lastCommandStanza = "flotilla-last"
	lastCommandFormat = "age-encryption.org/v1\n-> " + lastCommandStanza + " %d %d %d\n"
	LastCommandBytes  = 112
)

// CommandID identifies a command without its data. The zero value stands for none.
type CommandID struct {
	Index wire.Index
	// Term is 0 if only a bound of Index is known.
	Term wire.Term
	// Time is the time in a keyspace's command, or 0.
	Time int64
}

// stampingRecipient puts the stanza for a command before another recipient's stanzas.
type stampingRecipient struct {
	age.Recipient
	last CommandID
}

// withLastCommand returns recipients whose header begins with the stanza for last.
func withLastCommand(recipients []age.Recipient, last CommandID) []age.Recipient {
	if last == (CommandID{}) {
		return recipients
	}
	recipients = slices.Clone(recipients)
	recipients[0] = stampingRecipient{recipients[0], last}
	return recipients
}

// WrapWithLabels implements age.RecipientWithLabels.
func (r stampingRecipient) WrapWithLabels(fileKey []byte) (stanzas []*age.Stanza, labels []string, err error) {
	if labelled, hasLabels := r.Recipient.(age.RecipientWithLabels); hasLabels {
		stanzas, labels, err = labelled.WrapWithLabels(fileKey)
	} else {
		stanzas, err = r.Wrap(fileKey)
	}
	numbers := fmt.Sprintf("%d %d %d", r.last.Index, r.last.Term, r.last.Time)
	return slices.Insert(stanzas, 0, &age.Stanza{Type: lastCommandStanza, Args: strings.Fields(numbers)}), labels, err
}

// ParseLastCommand returns the command that the first bytes of an encrypted section name, or zero.
func ParseLastCommand(header []byte) (id CommandID) {
	if _, err := fmt.Sscanf(string(header), lastCommandFormat, &id.Index, &id.Term, &id.Time); err != nil {
		return CommandID{}
	}
	return id
}
