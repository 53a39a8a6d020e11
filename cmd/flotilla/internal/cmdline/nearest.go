package cmdline

import (
	"slices"

	"flotilla/internal/util/textutil"
)

// synonyms are what other stores and tools call our commands.
var synonyms = map[string]string{
	"list": "scan", "ls": "scan", "keys": "scan", "rm": "del", "remove": "del", "set": "put", "read": "get", "write": "put",
	"start": "serve", "run": "serve", "server": "serve", "init": "cert", "verify": "offline",
}

// nearest returns the known word that given is a typo or a synonym for, or "".
func nearest(given string, known []string) string {
	word := textutil.Nearest(given, known)
	if s := synonyms[given]; word == "" && slices.Contains(known, s) {
		return s
	}
	return word
}
