package input

import "testing"

func TestWithoutPassword(t *testing.T) {
	for addr, want := range map[string]string{
		"http://n1:8001/api":              "http://n1:8001/api",
		"http://shop:se/cr@t@n1:8001":     "http://xxxxx@n1:8001",
		"shop:secret@n1:8001":             "xxxxx@n1:8001",
		"shop:se://cret@n1:8001":          "xxxxx@n1:8001",
		"https://token@n1":                "https://xxxxx@n1",
		"http://a:one@n1,http://a:two@n2": "http://xxxxx@n2",
	} {
		if got := WithoutPassword(addr); got != want {
			t.Errorf("%q is shown as %q, want %q", addr, got, want)
		}
	}
}
