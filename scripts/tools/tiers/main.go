// Command tiers selects tests and sums up their results for the gate, the script .ci/run that runs
// all checks. A tier is the set of tests that one build tag selects. The command runs in the root
// of the repository.
//
//	tiers list TAG...     prints "PACKAGE TEST" for each test of the main module that needs the
//	                      first tag, given the others; without tags, each test that needs none
//	tiers under DIR TAG...
//	                      prints each test in or below DIR, of any module, that the tags build
//	tiers turn N          reads lines "PACKAGE NAME", and prints those whose turn it is: those of
//	                      changed packages and one in N of the rest, but at most two in N of all
//	tiers draw N          reads such lines, and prints at most N of one package
//	tiers rota N ALWAYS   is turn for tests that no other step runs: it also prints the lines that
//	                      match the expression ALWAYS, and notes those left out in $TEST_EVENTS
//	tiers print           reads go test -json, appends it to the file $TEST_EVENTS, and prints it
//	                      as go test would without -v
//	tiers report TAG...   prints the slowest tests in $TEST_EVENTS; with tags, it fails if a test
//	                      that they select has neither passed nor been left out by rota
package main

import (
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 {
		log.Fatal("usage: tiers list|under|turn|draw|rota|print|report")
	}
	if err := run(os.Args[1], os.Args[2:]); err != nil {
		log.Fatal(err)
	}
}

func run(command string, args []string) error {
	switch {
	case command == "list":
		tests, err := findTests(".")
		for _, t := range tests {
			// A test needs the first tag if it is built with all the tags, but not without
			// that one.
			if t.mainModule && t.builtWith(args...) && (len(args) == 0 || !t.builtWith(args[1:]...)) {
				fmt.Println(t.dir, t.name)
			}
		}
		return err
	case command == "under" && len(args) > 0:
		tests, err := findTests(".")
		for _, t := range tests {
			if strings.HasPrefix(t.dir+"/", args[0]+"/") && t.builtWith(args[1:]...) {
				fmt.Println(t.dir, t.name)
			}
		}
		return err
	case (command == "turn" || command == "draw") && len(args) == 1, command == "rota" && len(args) == 2:
		return takeTurns(command, args)
	case command == "print":
		events, err := appendToEvents()
		if err != nil {
			return err
		}
		return errors.Join(printEvents(os.Stdin, events, os.Stdout), events.Close())
	case command == "report":
		events, err := os.Open(os.Getenv("TEST_EVENTS"))
		if err != nil {
			return err
		}
		defer events.Close()
		tests, err := findTests(".")
		if err != nil {
			return err
		}
		return report(events, tests, args, os.Stdout)
	}
	return fmt.Errorf("tiers: cannot %s %q", command, args)
}

// appendToEvents opens the file in which all steps of the gate collect their results.
func appendToEvents() (*os.File, error) {
	return os.OpenFile(os.Getenv("TEST_EVENTS"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
}

// takeTurns runs the commands turn, draw and rota.
func takeTurns(command string, args []string) error {
	n, err := strconv.Atoi(args[0])
	if err != nil || n <= 0 {
		return fmt.Errorf("%s needs a positive number", command)
	}
	turns, err := turnsFromGit()
	if err != nil {
		return err
	}
	text, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}

	lines := strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
	switch command {
	case "turn":
		lines = turns.sample(lines, n)
	case "draw":
		lines = turns.draw(lines, n)
	case "rota":
		always, err := regexp.Compile(args[1])
		if err != nil {
			return err
		}
		events, err := appendToEvents()
		if err != nil {
			return err
		}
		lines, err = turns.rota(lines, n, always, events)
		if err := errors.Join(err, events.Close()); err != nil {
			return err
		}
	}

	slices.Sort(lines)
	for _, line := range lines {
		fmt.Println(line)
	}
	return nil
}
