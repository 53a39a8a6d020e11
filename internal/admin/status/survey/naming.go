package survey

import (
	"regexp"
	"strconv"
	"strings"

	"flotilla/client/protocol"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// Names formats a list of ids for a message: "group 1", or "groups 1, 2". It shortens a long list,
// as in "groups 1, 2 and 7 more", so that a message with the list fits protocol.MaxTextBytes.
func Names[ID ~uint64 | ~string](noun string, ids []ID) string { return phrase.List(noun, ids).Long }

var (
	// groupsInText finds the mentions of groups in a text, such as "group 7", "groups 3, 4" and "in
	// groups 3". number finds each id within such a mention.
	//
	// An id that is already followed by a bracket should not get a name. For that purpose the
	// patterns can end with an optional space and opening bracket. NameGroups then fails to parse
	// the match as a number, and leaves it unchanged.
	groupsInText = regexp.MustCompile(`\bgroup \d+\b( \()?|\bgroups \d+(, \d+)+\b|\bin groups \d+(, \d+)*\b( \()?`)
	number       = regexp.MustCompile(`\d+( \()?`)
)

// NameGroups adds the names of keyspaces to a message: "group 7" becomes "group 7 (team-a)". The
// function name returns the name of a group's keyspace, or "" if the group is not a keyspace.
//
// NameGroups works on the finished text, so it also covers messages from code that knows no names,
// such as lower layers. It leaves out any name that would make the text longer than
// protocol.MaxTextBytes.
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
		// Use the clearer wording if it fits too.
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
