package main

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
)

// A heading is that of a version in the changelog, as in "## 0.3.0 (unreleased)".
type heading struct {
	version string // such as "v0.3.0"
	remark  string // the rest of the line
}

var (
	versionHeading = regexp.MustCompile(`(?m)^## (\d+\.\d+\.\d+\S*)(.*)`)
	commitRemark   = regexp.MustCompile(`\(commit ([0-9a-f]+)\)`)
)

// commit returns the commit of a version that has no tag, as in "## 0.2.0 (commit 2dfb9cb8)". It
// returns "" if the heading names none.
func (h heading) commit() string {
	if match := commitRemark.FindStringSubmatch(h.remark); match != nil {
		return match[1]
	}
	return ""
}

// readHeadings returns the headings of the changelog, the newest first. There is at least one.
func readHeadings(repo string) ([]heading, error) {
	text, err := os.ReadFile(filepath.Join(repo, "CHANGELOG.md"))
	if err != nil {
		return nil, err
	}
	var headings []heading
	for _, match := range versionHeading.FindAllStringSubmatch(string(text), -1) {
		headings = append(headings, heading{version: "v" + match[1], remark: match[2]})
	}
	if len(headings) == 0 {
		return nil, errors.New(`CHANGELOG.md has no heading like "## 0.1.0"`)
	}
	return headings, nil
}

func newestHeading(repo string) (heading, error) {
	headings, err := readHeadings(repo)
	if err != nil {
		return heading{}, err
	}
	return headings[0], nil
}
