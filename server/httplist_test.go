package server

import (
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"

	"flotilla/client/protocol"
)

// Pages end at the limit, at a group's bytes and at the bytes of their keys. No key is left out or
// repeated.
func TestHTTPListsInPages(t *testing.T) {
	w := newHTTPNodeOver(t, &fakeHost{id: 1, b: newBackend(3)})
	var want []string
	for i := range 100 {
		k, value := fmt.Sprintf("p/%03d +&\xff%s", i, strings.Repeat("k", 4000)), ""
		if i < 5 {
			value = strings.Repeat("v", 600<<10)
		}
		w.do(t, "PUT", kvPrefix+url.PathEscape(k), value)
		want = append(want, protocol.AsText([]byte(k)))
	}

	w.do(t, "PUT", kvPrefix+"q", "")
	for _, limit := range []int{1, 7, 1000} {
		var got []string
		for next := fmt.Sprintf("%s?prefix=p/&limit=%d", listPath, limit); next != "" && len(got) <= len(want); {
			var page httpListing
			_, body, _ := w.do(t, "GET", next, "")
			err := json.Unmarshal([]byte(body), &page)
			if err != nil || len(page.Keys) == 0 || len(page.Keys) > min(limit, maxListedBytes/4000) {
				t.Fatalf("limit %d: %d keys in %.200s: %v", limit, len(page.Keys), body, err)
			}
			for _, k := range page.Keys {
				got = append(got, k.Key)
			}
			next = page.Next
		}
		if !slices.Equal(got, want) {
			t.Errorf("limit %d: listed %.8s", limit, got)
		}
	}

	for query, want := range map[string]string{
		"prefix=z":   `{"keys":[]}`,
		"limit=0":    "limit is",
		"limit=1001": "limit is",
		"page=2":     "not understood",
	} {
		if _, body, _ := w.do(t, "GET", listPath+"?"+query, ""); !strings.Contains(body, want) {
			t.Errorf("%s: %s", query, body)
		}
	}
}

// The address of the next page can be copied as it stands. Other answers escape ampersands.
func TestHTTPAmpersands(t *testing.T) {
	w := newHTTPNode(t, Config{})
	for _, key := range []string{"a&", "b&"} {
		if _, body, _ := w.do(t, "PUT", kvPrefix+key, ""); !strings.Contains(body, `\u0026`) {
			t.Error(body)
		}
	}
	if _, body, _ := w.do(t, "GET", listPath+"?limit=1", ""); !strings.Contains(body, "&limit=1") {
		t.Error(body)
	}
}
