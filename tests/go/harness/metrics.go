package harness

import (
	"bufio"
	"strings"
)

// Samples reads a page of metrics into name{labels} -> value.
func Samples(text string) map[string]string {
	found := map[string]string{}
	for scanner := bufio.NewScanner(strings.NewReader(text)); scanner.Scan(); {
		line := scanner.Text()
		if cut := strings.LastIndexByte(line, ' '); cut > 0 && !strings.HasPrefix(line, "#") {
			found[line[:cut]] = line[cut+1:]
		}
	}
	return found
}
