"""The store on up to three hosts: the nodes run MongoDB's servers, and keep their replica set in repair."""
