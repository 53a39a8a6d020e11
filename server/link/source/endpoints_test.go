package source_test

import (
	"strings"
	"testing"

	"flotilla/server/link/source"
)

func TestEndpointsAsPeopleTypeThem(t *testing.T) {
	for typed, want := range map[string]string{
		"etcd-1":                             "https://etcd-1:2379",
		"HTTP://Etcd-1:4001/, etcd-2;\r\n":   "http://etcd-1:4001 http://etcd-2:2379",
		`["https://a:2379", "https://b:1"]`:  "https://a:2379 https://b:1",
		"\ufeff“a:2379” a https://a":         "https://a:2379",
		"fd00::1,[FD00:0::2]:12379,10.0.0.1": "https://[fd00::1]:2379 https://[fd00::2]:12379 https://10.0.0.1:2379",
	} {
		got, err := source.ParseEndpoints([]string{typed}, true)
		again, _ := source.ParseEndpoints(got, false)
		if strings.Join(got, " ") != want || strings.Join(again, " ") != want {
			t.Errorf("%q: got %q, then %q, %v; want %s", typed, got, again, err, want)
		}
	}
	for typed, want := range map[string]string{
		" , ":                               "no URL",
		"https://root:" + secret + ",x@a":   "directory of credentials",
		"http://a,https://b":                "mix",
		"unix:///run/etcd.sock":             "over TCP",
		"https://a/v3":                      "path",
		"a=https://a:2380":                  "client URLs",
		"0.0.0.0:2379":                      "listen",
		"a:65536":                           "port",
		"https://":                          "host name",
		"a b c d e f g h i j k l m n o p q": "at most 16",
	} {
		wantError(t, errOf(source.ParseEndpoints([]string{typed}, false)), "", want)
	}
}
