"""Programs written from the manual of 0.5.0 alone. Never bend one to make it pass.

Each public function of the topic modules is a program. It gets a URL with its own key prefix, and
returns a deterministic result. To record a release's results, copy this folder out of the checkout,
start an empty cluster of that release, and run that release's Python beside the copy:

    python -W error -m programs HOST:PORT > programs.json
"""
