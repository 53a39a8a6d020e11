package textutil

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestHiddenCharactersAreSpelledOutAsInJSON(t *testing.T) {
	for _, r := range "\x1b\x7f\u0085\u009b\u00ad\u034f\u061c\u200b\u200c\u200d\u2028\u202e\u2066\u3164\ufe0f\ufeff\U000e0041\U000e0100" {
		text, back := "ro"+string(r)+"ot", ""
		got := AppendEscaped(nil, []byte(`"`+text+`"`), "")
		err := json.Unmarshal(got, &back)
		if err != nil || back != text || strings.ContainsRune(string(got), r) {
			t.Errorf("%U is written %+q and read back as %+q: %v", r, got, back, err)
		}
	}
}

func TestOrdinaryTextStays(t *testing.T) {
	for _, text := range []string{"e\u0301 世界", "שלום", "می\u200cروم", "👩\u200d💻", "❤\ufe0f\u200d🔥"} {
		if got := AppendEscaped(nil, []byte(text), ""); string(got) != text {
			t.Errorf("%+q is written %+q", text, got)
		}
	}
}
