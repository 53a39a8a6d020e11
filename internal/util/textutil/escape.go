package textutil

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// AppendEscaped appends text to dst. Hidden characters become \uXXXX, except those in keep. Above
// U+FFFF they become a surrogate pair, so that a line of JSON keeps its meaning. Bytes that are not
// UTF-8 become \xXX.
func AppendEscaped(dst, text []byte, keep string) []byte {
	var previous rune // the preceding character, or 0 if that was escaped
	for len(text) > 0 {
		r, size := utf8.DecodeRune(text)
		switch {
		case ' ' <= r && r <= '~':
			dst = append(dst, text[0])
		case r == utf8.RuneError && size == 1:
			dst, r = fmt.Appendf(dst, `\x%02x`, text[0]), 0
		case hidden(r) && !isSpelling(r, previous) && !strings.ContainsRune(keep, r):
			for _, unit := range utf16.AppendRune(nil, r) {
				dst = fmt.Appendf(dst, `\u%04x`, unit)
			}
			r = 0
		default:
			dst = append(dst, text[:size]...)
		}
		previous, text = r, text[size:]
	}
	return dst
}

// hidden reports whether r is a control character, a separator of lines, or a character without a
// shape of its own.
func hidden(r rune) bool {
	return unicode.In(
		r,
		unicode.Cc,
		unicode.Cf,
		unicode.Zl,
		unicode.Zp,
		unicode.Variation_Selector,
		unicode.Other_Default_Ignorable_Code_Point,
	)
}

// isSpelling reports whether the invisible character r is ordinary spelling after previous, and so
// need not be escaped. There are three cases:
//   - the selector emojiStyle after an emoji;
//   - a joiner or a non-joiner after a letter of a script that needs them, such as Persian or the
//     scripts of India;
//   - a joiner that combines emoji, which follows an emoji or its emojiStyle.
func isSpelling(r, previous rune) bool {
	const nonJoiner, joiner, emojiStyle = '\u200c', '\u200d', '\ufe0f'
	emoji := previous > unicode.MaxLatin1 && unicode.IsSymbol(previous)
	joining := '\u0600' <= previous && previous <= '\u0dff' // from Arabic to Sinhala
	switch r {
	case emojiStyle:
		return emoji
	case nonJoiner:
		return joining
	case joiner:
		return joining || emoji || previous == emojiStyle
	}
	return false
}
