"""What checks or draws the repository itself: its layers, its documented code, its pictures and its benchmarks."""
