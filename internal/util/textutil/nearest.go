package textutil

import (
	"slices"
	"strings"
)

// Nearest returns the known word that given was probably meant to be, or "": one that differs by a
// typo, else one that shares a part with it, like --port and --base-port.
func Nearest(given string, known []string) string {
	// A typo may have up to two changes, or one for every three letters, but must leave at least
	// one letter of given unchanged. limit is exclusive.
	limit := min(max(2, len(given)/3)+1, len(given))
	likely := slices.DeleteFunc(slices.Clone(known), func(k string) bool {
		return tooDistant(given, k)
	})
	if word := closest(given, likely, limit); word != "" {
		return word
	}
	related := slices.DeleteFunc(slices.Clone(known), func(k string) bool {
		return !partOf(given, k) && !partOf(k, given)
	})
	return closest(given, related, len(given)+maxWord)
}

// tooDistant reports whether given, if it has at most three letters, differs too much from word to
// be a typo of it. Such a short word may have one change, or the same letters in another order.
func tooDistant(given, word string) bool {
	sorted := func(s string) []byte { return slices.Sorted(slices.Values([]byte(s))) }
	return len(given) <= 3 && distance(given, word) > 1 && !slices.Equal(sorted(given), sorted(word))
}

// maxWord is longer than any command or flag.
const maxWord = 64

// closest returns the known word nearest to given, within less than limit changes.
func closest(given string, known []string, limit int) string {
	best, word := limit, ""
	for _, k := range known {
		if d := distance(given, k); d < best {
			best, word = d, k
		}
	}
	return word
}

// partOf reports whether part is one of the words of whole, or its beginning.
func partOf(part, whole string) bool {
	return slices.Contains(strings.Split(whole, "-"), part) || (len(part) >= 3 && strings.HasPrefix(whole, part))
}

// distance is the number of letters to add, drop or change to get from a to b (Levenshtein).
func distance(a, b string) int {
	// After i turns of the outer loop, row[j] is the distance from a[:i] to b[:j]. diagonal keeps
	// the value that row[j] had in the previous turn.
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}

	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := diagonal
			if a[i] != b[j] {
				cost++
			}
			diagonal = row[j+1]
			row[j+1] = min(cost, row[j+1]+1, row[j]+1)
		}
	}
	return row[len(b)]
}
