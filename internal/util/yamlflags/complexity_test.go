package yamlflags

import (
	"errors"
	"strings"
	"testing"
)

func TestTextsThatWouldFillTheMemoryAreNotParsed(t *testing.T) {
	texts := []string{
		"%TAG !e! " + strings.Repeat("x", 100) + "\n---\n!e!a b",
		strings.Repeat("%TAG !e! x\n", maxTagDirectives+1),
	}
	for _, entry := range []string{"a,", "-\n", "-\u0085", "a:\n", "?\n", "---\n", "#a\n\n", "#\n"} {
		texts = append(texts, strings.Repeat(entry, maxIndicators+1))
	}

	for _, text := range texts {
		if _, err := Documents("f", text); !errors.Is(err, errTooComplex) {
			t.Errorf("%.20q: got %v", text, err)
		}
	}

	err := checkComplexity(
		strings.Repeat("a-#", maxIndicators/2) + strings.Repeat("#", maxIndicators) +
			strings.Repeat("-", maxIndicators),
	)
	if err != nil {
		t.Errorf("hyphens and banners count as entries: %v", err)
	}
}
