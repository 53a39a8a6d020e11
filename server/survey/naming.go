package survey

import (
	"regexp"
	"strconv"
	"strings"

	"flotilla/client/protocol"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// Names lists ids for people: "group 1", or "groups 1, 2". It spells out only so many that a
// finding with the list fits protocol.MaxTextBytes, and counts the rest.
func Names[ID ~uint64 | ~string](noun string, ids []ID) string { return phrase.List(noun, ids).Long }

var (
	// groupsInText matches "group 7", "groups 3, 4" and "in groups 3". number matches one id in
	// such a list. An id that is followed by " (" must get no name. So both patterns include that "
	// (" in their match: NameGroups then fails to parse "7 (" as a number, and leaves it alone.
	groupsInText = regexp.MustCompile(`\bgroup \d+\b( \()?|\bgroups \d+(, \d+)+\b|\bin groups \d+(, \d+)*\b( \()?`)
	number       = regexp.MustCompile(`\d+( \()?`)
)

// NameGroups adds the names of keyspaces to a sentence for people: "group 7" becomes "group 7
// (team-a)". name returns "" for a group that is not a keyspace. Working on the finished text also
// covers the reasons of lower layers and the findings of older nodes. It adds no name that would
// take the text beyond protocol.MaxTextBytes, and none before a bracket.
//
// The result is only for display: nothing in flotilla reads the names back.
func NameGroups(text string, name func(wire.GroupID) string) string {
	// bytesLeft is how much the text may still grow.
	bytesLeft := protocol.MaxTextBytes - len(text)
	return groupsInText.ReplaceAllStringFunc(text, func(list string) string {
		named := number.ReplaceAllStringFunc(list, func(digits string) string {
			id, err := strconv.ParseUint(digits, 10, 64)
			if err != nil {
				return digits
			}
			found := name(wire.GroupID(id))
			if found == "" || bytesLeft < len(found)+len(" ()") {
				return digits
			}
			bytesLeft -= len(found) + len(" ()")
			return digits + " (" + found + ")"
		})
		if apart := setLastApart(named); len(apart)-len(named) <= bytesLeft {
			bytesLeft -= len(apart) - len(named)
			return apart
		}
		return named
	})
}

// setLastApart rewrites "groups 3, 4, 7 (a)" to "groups 3, 4 and group 7 (a)". The first form reads
// as if all three groups belonged to keyspace a.
func setLastApart(list string) string {
	i := strings.LastIndex(list, ", ")
	// Rewrite only a list of several groups in which the last alone has a name.
	if i < 0 || strings.Contains(list[:i], "(") || !strings.HasSuffix(list, ")") {
		return list
	}
	others := list[:i]
	if !strings.Contains(others, ",") {
		others = strings.Replace(others, "groups", "group", 1)
	}
	return others + " and group " + list[i+len(", "):]
}
