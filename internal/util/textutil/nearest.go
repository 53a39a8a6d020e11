package textutil

import (
	"slices"
	"strings"

	"github.com/xrash/smetrics"
)

// Nearest returns the word in known that the user probably meant when typing the word given, or ""
// if there is none. It first looks for a word that differs only by a typo. If there is none, it
// looks for a word that is a part of the typed one or has it as a part, like --port and
// --base-port.
func Nearest(given string, known []string) string {
	// A typo may have up to two changes, or one for every three letters if that is more. But it
	// must have fewer changes than the typed word has letters. limit is exclusive: for a word of 9
	// letters it is 4, which allows 3 changes.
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

// tooDistant is a stricter test for typed words (given) of at most three letters. It reports
// whether such a word differs too much from word to be a typo of it: it may have only one change,
// or the same letters in another order. For a longer typed word, the result is always false.
func tooDistant(given, word string) bool {
	sorted := func(s string) []byte { return slices.Sorted(slices.Values([]byte(s))) }
	return len(given) <= 3 && distance(given, word) > 1 && !slices.Equal(sorted(given), sorted(word))
}

// maxWord is longer than any command or flag.
const maxWord = 64

// closest returns the word in known with the least distance from the word given. It returns "" if
// no distance is below limit.
func closest(given string, known []string, limit int) string {
	best, word := limit, ""
	for _, k := range known {
		if d := distance(given, k); d < best {
			best, word = d, k
		}
	}
	return word
}

// partOf reports whether part is one of the words that hyphens separate in whole, or is a prefix of
// whole with at least three letters.
func partOf(part, whole string) bool {
	return slices.Contains(strings.Split(whole, "-"), part) || (len(part) >= 3 && strings.HasPrefix(whole, part))
}

// distance is the number of letters to add, drop or change to get from a to b (Levenshtein).
func distance(a, b string) int { return smetrics.WagnerFischer(a, b, 1, 1, 1) }
