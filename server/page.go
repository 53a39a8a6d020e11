package server

import (
	_ "embed"
	"net/http"
	"strings"
)

var (
	//go:embed page.html
	pageFrame string
	//go:embed page.css
	pageStyle string
	//go:embed page.js
	pageScript string
	//go:embed pagekeyspace.js
	pageKeyspace string
	//go:embed pagekeys.js
	pageKeys string
	//go:embed pagediagnosis.js
	pageDiagnosis string

	// pageHTML has the style and scripts inline, so that only one path is open without a token.
	pageHTML    = []byte(inlineParts.Replace(pageFrame))
	inlineParts = strings.NewReplacer(
		"<style>", "<style>"+pageStyle,
		"<script>", "<script>"+pageScript+pageKeyspace+pageKeys+pageDiagnosis,
	)
)

// page serves the live status page. The page is static: its script fetches /v1/status, with the
// token if there is one. The policy forbids loading anything from other origins.
func (s *Server) page(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'")
	_, _ = w.Write(pageHTML) // a client that is gone is the only error
}
