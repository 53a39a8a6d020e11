package main

import (
	"strings"
	"testing"
)

func TestFlagsThatWouldBeMisreadAreRefused(t *testing.T) {
	for flag, cause := range map[string]string{
		"--watch-namespaces=":       "blank",
		"--limits=":                 "blank",
		"--compaction=24":           "no unit",
		"--compaction=24 revisions": "",
		"--watch-namespaces=a":      "",
	} {
		err := new(options).parse([]string{"--namespace=ns", "--endpoints=a:1", "--tls-dir=tls", flag})
		if (err == nil) != (cause == "") || (err != nil && !strings.Contains(err.Error(), cause)) {
			t.Errorf("%s: %v", flag, err)
		}
	}
}
