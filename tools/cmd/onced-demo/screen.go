package main

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"
)

// screen shows the demo, and reads the keys that the user presses. It fills the terminal. If the
// output is no terminal, it prints only the events, and the table at the end.
type screen struct {
	demo     *demo
	keys     chan byte // closed when the terminal closes; nil without a terminal
	terminal bool
	printed  int // how many events were printed, without a terminal
}

// openScreen returns the screen, and a function that restores the terminal and prints the last
// table.
func openScreen(d *demo) (s *screen, restore func()) {
	s = &screen{demo: d}
	before, err := stty(os.Stdin, "-g") // the settings to restore
	_, errOut := stty(os.Stdout, "-g")
	if s.terminal = err == nil && errOut == nil; !s.terminal {
		fmt.Printf("See it live at http://%s\n\n", d.stage.addr(0))
		return s, func() { s.draw(); fmt.Printf("\n%s\n", strings.Join(table(d.view()), "\n")) }
	}
	_, _ = stty(os.Stdin, "-icanon", "-echo", "min", "1") // read each key at once, without Enter
	fmt.Print("\x1b[?1049h\x1b[?25l")                     // another screen, without a cursor
	s.keys = make(chan byte)
	go s.readKeys()
	return s, func() {
		fmt.Print("\x1b[?25h\x1b[?1049l")
		_, _ = stty(os.Stdin, strings.TrimSpace(before))
		fmt.Print(strings.Join(s.lines(), "\n"), "\n\n")
	}
}

// stty reads or changes the settings of the terminal f. It fails if f is no terminal.
func stty(f *os.File, args ...string) (string, error) {
	c := exec.Command("stty", args...)
	c.Stdin = f
	out, err := c.Output()
	return string(out), err
}

func (s *screen) readKeys() {
	defer close(s.keys)
	for key := make([]byte, 1); ; {
		if _, err := os.Stdin.Read(key); err != nil {
			return
		}
		s.keys <- key[0]
	}
}

func (s *screen) draw() {
	if s.terminal {
		// Draw from the top left. Clear the rest of each line, and everything below the last.
		fmt.Print("\x1b[H", strings.Join(s.lines(), "\x1b[K\n"), "\x1b[J")
		return
	}
	events := s.demo.view().Events
	for ; s.printed < len(events); s.printed++ {
		fmt.Println(eventLine(events[s.printed]))
	}
}

// lines is what the terminal shows.
func (s *screen) lines() []string {
	v := s.demo.view()
	leader := cmp.Or(v.Leader, "--")
	headline := v.Headline
	if v.Detail == restartNodes { // the page has a button for that, the terminal a key
		headline += " Press r."
	}
	lines := []string{
		fmt.Sprintf("leader %s   term %d   http://%s", leader, v.Term, s.demo.stage.addr(0)),
		"k kill leader   p pause leader   r restart   s kill service   q quit", "", headline, "",
	}
	lines = append(append(lines, table(v)...), "")
	for _, e := range v.Events[max(0, len(v.Events)-10):] {
		lines = append(lines, eventLine(e))
	}
	return lines
}

func table(v view) []string {
	lines := []string{fmt.Sprintf("%-12s%9s%13s%16s%15s", "", "orders", "sent again", "charged twice", "longest wait")}
	for _, r := range v.Rows {
		lines = append(lines, fmt.Sprintf("%-12s%9d%13d%16d%13.2f s", r.Name, r.Orders, r.Again, r.Twice, r.Longest))
	}
	return lines
}

func eventLine(e eventView) string {
	return time.UnixMilli(e.At).Format("15:04:05.00") + "  " + e.Text
}
