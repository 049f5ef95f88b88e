package clientsettings

import "testing"

func TestParseShownMillis(t *testing.T) {
	for text, want := range map[string]int32{
		"": 0, "0": 0, "off": 0, "ms": 0, "1500ms": 1500, "2s": 2000, "3min": 180_000, "1h": 3_600_000, "24d": 2_073_600_000, "2147483647ms": 1<<31 - 1,
	} {
		if got := parseDurationSettingMillis(text); got != want {
			t.Errorf("parseShownMillis(%q) = %d, want %d", text, got, want)
		}
	}
}
