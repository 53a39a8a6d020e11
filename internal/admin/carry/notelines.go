package carry

import "strings"

// JoinNotes returns notes in the form of the released field Restored.Notes: a string with one note
// on each line. A list in its place would make that struct incomparable.
func JoinNotes(notes []string) string { return strings.Join(notes, "\n") }

// SplitNotes undoes JoinNotes.
func SplitNotes(notes string) []string {
	if notes == "" {
		return nil
	}
	return strings.Split(notes, "\n")
}
