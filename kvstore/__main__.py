"""`python -m kvstore` is the kvstore command."""

import sys

from kvstore.cli.main import main

if __name__ == "__main__":
    sys.exit(main())
