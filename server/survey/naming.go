package survey

import (
	"regexp"
	"strconv"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

var (
	groupsInText = regexp.MustCompile(`\bgroup \d+\b( \()?|\bgroups \d+(, \d+)+\b|\bin groups \d+(, \d+)*\b( \()?`)
	number       = regexp.MustCompile(`\d+( \()?`)
)

// NameGroups adds the names of keyspaces to a sentence for people: "groups 1, 7" becomes "groups 1, 7 (team-a)". name returns "" for
// a group that is no keyspace. Working on the finished text also covers the reasons of lower layers and the findings of older nodes.
// It adds no name that would take the text beyond protocol.MaxTextBytes, and none before a bracket.
func NameGroups(text string, name func(wire.GroupID) string) string {
	room := protocol.MaxTextBytes - len(text)
	return groupsInText.ReplaceAllStringFunc(text, func(list string) string {
		return number.ReplaceAllStringFunc(list, func(digits string) string {
			id, err := strconv.ParseUint(digits, 10, 64)
			if err != nil {
				return digits
			}
			found := name(wire.GroupID(id))
			if found == "" || room < len(found)+len(" ()") {
				return digits
			}
			room -= len(found) + len(" ()")
			return digits + " (" + found + ")"
		})
	})
}
