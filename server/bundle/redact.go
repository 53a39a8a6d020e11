package bundle

import (
	"bytes"
	"encoding/json"

	"flotilla/internal/util/textutil"
)

// RedactedJSON encodes v as JSON, and removes from every string the parts that may be keys, values
// or credentials (textutil.Redact). It works on the encoded text and not on chosen fields of v, so
// a field that is added to the cluster's status later is covered too.
func RedactedJSON(v any) ([]byte, error) {
	rest, err := json.Marshal(v)
	out := make([]byte, 0, len(rest)+1)
	for err == nil {
		start := bytes.IndexByte(rest, '"')
		if start < 0 {
			return append(append(out, rest...), '\n'), nil
		}

		end := closingQuote(rest, start)
		literal := rest[start : end+1]
		// Everything that textutil.Redact removes contains one of these characters. Most strings
		// are names of fields and have none, so they are copied without being decoded.
		if bytes.ContainsAny(literal, ` :\-`) {
			var text string
			err = json.Unmarshal(literal, &text)
			if err == nil {
				literal, err = json.Marshal(textutil.Redact(text))
			}
		}
		out = append(append(out, rest[:start]...), literal...)
		rest = rest[end+1:]
	}
	return nil, err
}

// closingQuote returns the index of the quote that ends the string which begins at encoded[start].
// encoded must be valid JSON.
func closingQuote(encoded []byte, start int) int {
	end := start + 1
	for encoded[end] != '"' {
		if encoded[end] == '\\' {
			end++ // skip the escaped character, which may be a quote
		}
		end++
	}
	return end
}
