"""The plain model of what a board should hold. It shares no code with the agent.

scores   scoring rules, the order of ties, and ranks
windows  the hour, day, week or occurrence of a season that contains a time
rewards  the bands and group ranks of final standings
leagues  seats, moves and tiers
"""
