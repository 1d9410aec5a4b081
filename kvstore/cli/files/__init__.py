"""`kvstore import` and `kvstore export`. Their engines are in `kvstore.datatools`."""
