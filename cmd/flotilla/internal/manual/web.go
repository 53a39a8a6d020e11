package manual

import (
	"bytes"
	"cmp"
	_ "embed"
	"fmt"
	"html"
	"io/fs"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/yuin/goldmark"
	"github.com/yuin/goldmark/ast"
	"github.com/yuin/goldmark/extension"
	"github.com/yuin/goldmark/text"

	"flotilla/docs"
)

//go:embed frame.html
var frame string

// Site serves the manual under /docs/, each page under the name of its Markdown file. The zero
// value is ready for use.
type Site struct {
	// rendered maps the name of a page to its HTML. Anyone may ask for pages, so a request must not
	// cost a rendering.
	rendered sync.Map
}

// ServeHTTP implements http.Handler.
func (s *Site) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Security-Policy", "default-src 'none'; style-src 'unsafe-inline'; img-src 'self'; base-uri 'none'; frame-ancestors 'none'")
	name := cmp.Or(strings.TrimPrefix(r.URL.Path, "/"+root), "README.md")
	if path.Ext(name) != ".md" {
		http.ServeFileFS(w, r, docs.Files, name)
		return
	}
	if to, moved := moves[name]; moved {
		// http.Redirect would make it absolute, and so drop a proxy's prefix
		w.Header().Set("Location", linkFrom(name, to))
		w.WriteHeader(http.StatusFound)
		return
	}

	page, found := s.rendered.Load(name)
	if !found {
		source, err := fs.ReadFile(docs.Files, name)
		if err != nil {
			http.NotFound(w, r)
			return
		}
		page, _ = s.rendered.LoadOrStore(name, render(name, source, moves))
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	_, _ = w.Write(page.([]byte)) // a client that is gone is the only error
}

// render turns a page into HTML. All links are relative, so they also work behind a proxy that adds
// a prefix.
func render(name string, source []byte, moves moveTable) []byte {
	markdown := goldmark.New(goldmark.WithExtensions(extension.Table))
	tree := markdown.Parser().Parse(text.NewReader(source))
	var title string
	var outside []ast.Node
	// only the callback could fail
	_ = ast.Walk(tree, func(n ast.Node, entering bool) (ast.WalkStatus, error) {
		switch n := n.(type) {
		case *ast.Heading:
			words := string(n.Lines().Value(source))
			title = cmp.Or(title, words)
			n.SetAttributeString("id", anchor(words))
		case *ast.Link:
			if entering && strings.HasPrefix(path.Join(path.Dir(name), string(n.Destination)), "..") {
				outside = append(outside, n)
			}
		}
		return ast.WalkContinue, nil
	})
	// the program does not hold the source tree, so links into it become plain text
	for _, n := range outside {
		for n.HasChildren() {
			n.Parent().InsertBefore(n.Parent(), n, n.FirstChild())
		}
		n.Parent().RemoveChild(n.Parent(), n)
	}

	var body bytes.Buffer
	_ = markdown.Renderer().Render(&body, source, tree) // only the writer could fail
	return fmt.Appendf(
		nil,
		frame,
		html.EscapeString(title),
		linkFrom(name, ""),
		withOldAnchors(name, body.String(), moves),
	)
}

// linkFrom returns the relative link from the page name to target. Both are relative to docs/.
func linkFrom(name, target string) string {
	return strings.Repeat("../", strings.Count(name, "/")) + target
}

// withOldAnchors adds the anchors of the headings that have moved. A browser does not send the
// anchor, so no redirect can help. One that has moved within the page stands at its new heading.
// Any other stands at the foot, with a link.
func withOldAnchors(name, body string, moves moveTable) string {
	for _, from := range slices.Sorted(maps.Keys(moves)) {
		old, here := strings.CutPrefix(from, name+"#")
		if !here {
			continue
		}
		if now, samePage := strings.CutPrefix(moves[from], name+"#"); samePage {
			body = strings.Replace(body, ` id="`+now+`">`, ` id="`+now+`"><span id="`+old+`"></span>`, 1)
		} else {
			body += fmt.Sprintf(`<p class="moved" id="%s">This has moved to <a href="%s">%s</a>.</p>`,
				old, linkFrom(name, moves[from]), moves[from])
		}
	}
	return body
}
