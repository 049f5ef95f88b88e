package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/bench"
)

// webFlags are the flags that only the web workload has.
type webFlags struct{ lags, proxies, styles, levels *string }

func addWebFlags(flags *flag.FlagSet) webFlags {
	return webFlags{
		lags:    flags.String("lag", "0ms,20ms", "web: apply delays of the followers"),
		proxies: flags.String("proxies", "1,3", "web: numbers of proxies"),
		styles:  flags.String("styles", strings.Join(bench.WebStyles, ","), "web: whether requests are wrapped in BEGIN and COMMIT"),
		levels:  flags.String("levels", "eventual,"+bench.DefaultLevel+",leader,"+bench.ReadOnlyLevel, "web: consistency levels to compare; ratios are to the first"),
	}
}

// adjustFlags rejects flags that do not apply to the chosen workload, and applies the
// defaults of the web workload.
func adjustFlags(flags *flag.FlagSet, web bool) error {
	webOnly := []string{"lag", "proxies", "styles", "levels"}
	common := []string{"lsnproxy", "lsnproxy-args", "pgbin", "workload", "modes", "clients", "seconds", "warmup", "rounds", "followers", "out"}
	defaults := map[string]string{"modes": "extended", "clients": "16", "seconds": "2", "rounds": "9"}
	var errs []error
	flags.Visit(func(f *flag.Flag) {
		delete(defaults, f.Name)
		switch {
		case slices.Contains(common, f.Name):
		case web && !slices.Contains(webOnly, f.Name):
			errs = append(errs, fmt.Errorf("-%s does not apply to the web workload", f.Name))
		case !web && slices.Contains(webOnly, f.Name):
			errs = append(errs, fmt.Errorf("-%s needs -workload web", f.Name))
		}
	})
	if web {
		for name, value := range defaults {
			errs = append(errs, flags.Set(name, value))
		}
	}
	return errors.Join(errs...)
}

func (f webFlags) parse(o bench.Options) (bench.Web, error) {
	w := bench.Web{Options: o, Styles: strings.Split(*f.styles, ","), Levels: strings.Split(*f.levels, ",")}
	for text := range strings.SplitSeq(*f.lags, ",") {
		lag, err := time.ParseDuration(text)
		if err != nil || lag < 0 {
			return w, fmt.Errorf("-lag: %q is not a duration such as 20ms", text)
		}
		w.Lags = append(w.Lags, lag)
	}
	for text := range strings.SplitSeq(*f.proxies, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 {
			return w, fmt.Errorf("-proxies: %q is not a number of proxies", text)
		}
		w.Proxies = append(w.Proxies, n)
	}
	return w, checkChoices(w.Styles, bench.WebStyles, "-styles")
}

func runWeb(ctx context.Context, o bench.Options, f webFlags, out string) error {
	w, err := f.parse(o)
	if err != nil {
		return err
	}
	seconds := 0
	for _, cell := range w.Cells() {
		seconds += len(w.LevelsOf(cell)) * (w.Rounds*w.Seconds + w.Warmup)
	}
	fmt.Fprintf(os.Stderr, "the load will run for %v\n", time.Duration(seconds)*time.Second)
	report, err := w.Run(ctx)
	if report != nil && len(report.Runs) > 0 {
		path, saveErr := report.Save(out)
		if saveErr != nil {
			return saveErr
		}
		fmt.Fprintln(os.Stderr, "raw runs are in", path)
	}
	if err != nil {
		return err
	}
	fmt.Print(report.Markdown())
	if n := report.StaleAtDefault(); n > 0 {
		return fmt.Errorf("%d stale reads at the default level", n)
	}
	return nil
}
