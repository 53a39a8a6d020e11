// Command tiers selects tests and sums up their results for the gate, the script .ci/run that runs
// all checks. A tier is the set of tests that one build tag selects. The command runs in the root
// of the repository.
//
//	tiers list TAG...     prints "PACKAGE TEST" for each test of the main module that needs the
//	                      first tag, given the others; without tags, each test that needs none
//	tiers turn N          reads lines "PACKAGE NAME", and prints those whose turn it is: those of
//	                      changed packages, and one in N of the rest
//	tiers print           reads go test -json, appends it to the file $TEST_EVENTS, and prints it
//	                      as go test would without -v
//	tiers report TAG...   prints the slowest tests in $TEST_EVENTS; with tags, it fails if a test
//	                      that they select has not passed
package main

import (
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 {
		log.Fatal("usage: tiers list|turn|print|report")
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
	case command == "turn" && len(args) == 1:
		n, err := strconv.ParseUint(args[0], 10, 64)
		if err != nil || n == 0 {
			return errors.New("turn needs a positive number")
		}
		turns, err := turnsFromGit(n)
		if err != nil {
			return err
		}
		return turns.filter(os.Stdin, os.Stdout)
	case command == "print":
		events, err := os.OpenFile(os.Getenv("TEST_EVENTS"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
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
