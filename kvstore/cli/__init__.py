"""The kvstore command. Begin with `main.py` and the table in `commands.py`.

Heavy modules are imported only once they are known to be needed, to keep startup fast.
"""
